"""`trioetcd restore` leaves a snapshot in the data directory, and the member's next start restores it.

Only the member has all of its settings, which may be in a unit or a Pod. The exchange of the directories is that of a
conversion (`in_place.py`), whose commit point also takes the snapshot away, so it is restored once.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import click

from trioetcd.api.proto_codec import decode
from trioetcd.api.standby import Roster
from trioetcd.cli.commands import product_name
from trioetcd.cli.files.errors import explained
from trioetcd.cli.files.etcd_files import progress_bar
from trioetcd.cli.files.stopped import stopped_member
from trioetcd.cli.member.settings import member_settings
from trioetcd.cli.output_file import output_file
from trioetcd.cli.process import UMASK
from trioetcd.config import MemberConfig, StartRefused, parse_url, urls_overlap
from trioetcd.config.errors import Problems
from trioetcd.config.member import InitialMember, contradictions
from trioetcd.log import Logger
from trioetcd.node.startup.force_new_cluster import write_note
from trioetcd.node.startup.own_record import chosen_peer_urls
from trioetcd.node.startup.ownership import PENDING, lock_wal
from trioetcd.storage.disk.filesystem import LOCK_FILE, OsFileSystem
from trioetcd.storage.etcd_files.source import Source, open_source
from trioetcd.storage.etcd_files.state import HISTORY_BUCKET, ROSTER_KEY
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.gaps import SKIPPED_REVISIONS
from trioetcd.tools.migration.importing import import_source
from trioetcd.tools.migration.in_place import commit, staged
from trioetcd.util import file_checks

Listing = Sequence[tuple[str, Sequence[str]]]
"""The names and peer URLs of a cluster's members."""


@explained()
def hand_over(file: Path, flags: Mapping[str, str]) -> None:
    """Verify a snapshot, and copy it into the data directory."""
    settings = member_settings(flags, os.environ, data_dir_suffix=product_name())
    Problems(settings.problems).raise_all()
    data_dir = settings.value("data-dir") or Path(f"{settings.text('name')}.{product_name()}")
    if not (settings.value("data-dir") or file_checks.exists(data_dir)):  # as in a shell beside a systemd unit
        raise click.ClickException(f"{data_dir} does not exist: pass the member's --data-dir or --config-file")
    os.umask(UMASK)
    filesystem, pending = OsFileSystem(), data_dir / PENDING
    with file.open("rb") as snapshot, open_source(file):
        filesystem.make_directory(data_dir)
        with filesystem.lock(data_dir):
            filesystem.make_directory(pending.parent)
            with output_file(pending) as copy:
                shutil.copyfileobj(snapshot, copy)
            owner = data_dir.stat()
            for path in (data_dir / LOCK_FILE, pending.parent, pending):
                with suppress(OSError):  # after `sudo`, the member must own them; anyone else already does
                    os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
    click.echo(f"The member will restore {file} when it starts. Do this for every member, and then start them all.")
    click.echo(f"To cancel, delete {pending.parent}.")


def restore_pending(config: MemberConfig, log: Logger) -> None:
    """Raises `StartRefused` for every expected failure. The former data is then still in place."""
    filesystem, pending = OsFileSystem(), config.data_dir / PENDING
    wal_dir = config.wal_dir if config.layout.wal_flag else None
    try:
        with explained(), filesystem.lock(config.data_dir), ExitStack() as stack:
            if wal_dir is not None:
                lock_wal(filesystem, wal_dir, stack)
            source = stack.enter_context(open_source(pending, check_hash=False))
            config, former, floor = _read_former(config, log)
            config = _with_members(config, former, _members_in(source))

            def skip(machine: StateMachine) -> None:
                machine.store.leave_gap()
                machine.lineage.floor = floor

            import_source(source, new := staged(config, wal_dir), log, progress=progress_bar, finish=skip)
            if filesystem.exists(config.layout.force_note):  # a leftover --force-new-cluster stays spent
                write_note(new, filesystem)
            kept = commit(config.data_dir, wal_dir, filesystem)
            filesystem.unlink(kept / PENDING.name)
    except click.ClickException as error:
        raise StartRefused(f"cannot restore {pending}: {error.message}. To cancel, delete that file") from error
    log.warning("restored; the former data is kept", members=[*dict(config.initial_members)], former=str(kept))


def _read_former(config: MemberConfig, log: Logger) -> tuple[MemberConfig, Listing, int]:
    """Return the completed flags, the former members, and a revision that no client has seen, even if this one lags."""
    member = stopped_member(config.data_dir, config.wal_dir)
    try:
        found = member.read_survivor(member.read_log())
    except Exception as error:  # noqa: BLE001 # a lost or damaged directory is the usual reason for a restore
        log.info("the former data is missing or unreadable", reason=str(error))
        return config, (), 0
    if not (config.initial_cluster or chosen_peer_urls(config)) and found.own.peer_urls:  # a restart needs neither flag
        config = replace(config, initial_advertise_peer_urls=tuple(map(parse_url, found.own.peer_urls)))
    floor = max(found.revision + SKIPPED_REVISIONS // 2, found.own.lineage.floor)
    return config, [(one.name, one.peer_urls) for one in found.own.members], floor


def _members_in(source: Source) -> Listing:
    roster = decode(Roster, dict(source.database.items(HISTORY_BUCKET)).get(ROSTER_KEY, b""))
    of_etcd = (json.loads(raw) for _, raw in source.database.items(b"members"))
    return [(one.name, one.peerURLs) for one in roster.members] or [(x.get("name"), x["peerURLs"]) for x in of_etcd]


def _with_members(config: MemberConfig, *listings: Listing) -> MemberConfig:
    """Use the first listing that has every member in the flags, which do not name those that were added later."""
    flagged = dict(config.initial_members)
    own = [*map(str, flagged.setdefault(config.name, config.initial_advertise_peer_urls))]
    for listing in listings:
        started = [(name, urls) for name, urls in listing if name]
        known = [url for _, urls in started for url in urls]
        if all(urls_overlap([*map(str, urls)], known) for urls in flagged.values()):
            members = tuple(InitialMember(name, tuple(map(parse_url, urls))) for name, urls in started)
            own_name = next(name for name, urls in started if urls_overlap(urls, own))
            return replace(config, initial_cluster=members, initial_name=own_name, discovery=None)
    if not config.initial_cluster and (config.discovery or config.initial_cluster_state == "existing"):
        raise StartRefused("nothing names the other members: start it once with `serve` and --initial-cluster")
    Problems(contradictions(config.name, config.initial_cluster)).raise_all()
    return config
