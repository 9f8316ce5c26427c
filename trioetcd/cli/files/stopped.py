"""Commands that inspect stopped members: `recover`, `check DIR` and `utl wal dump`."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

import click

from trioetcd.cli.ctl.output.terminal import escape_line
from trioetcd.cli.files.errors import explained, in_use
from trioetcd.cli.process.cleanup import exit_on_signals
from trioetcd.config import LogConfig, StartRefused
from trioetcd.config.layout import Layout
from trioetcd.log import make_logger, open_sink
from trioetcd.node.startup.inspection import StoppedMember, Survivor, most_up_to_date, require_one_history
from trioetcd.raft import decode_conf_change
from trioetcd.raft.types import Entry, EntryType
from trioetcd.storage.engine.closed_copy import CopyFailed
from trioetcd.storage.filesystem import DirectoryInUse, ReadOnlyFileSystem
from trioetcd.storage.requests import decode_proposal
from trioetcd.storage.wal import WalDamage


def stopped_member(data_dir: Path, wal_dir: Path | None = None) -> StoppedMember:
    log = make_logger(LogConfig(), sink=open_sink(LogConfig().outputs))
    return StoppedMember(data_dir=data_dir, wal_dir=wal_dir, filesystem=ReadOnlyFileSystem(), log=log)


@contextmanager
def suggesting_salvage(member: StoppedMember) -> Iterator[None]:
    """Add the remedy to an error about a member's WAL."""
    try:
        yield
    except WalDamage as damage:
        problem = f"{damage}\n"
        if damage.file == (wal := Layout(member.data_dir).wal) and not wal.exists():
            problem = (
                f"{wal} does not exist. If this member runs with --wal-dir, link that directory and repeat this "
                f"command:\n  ln -s WAL-DIR {shlex.quote(str(wal))}   # WAL-DIR must be an absolute path\n"
                "Otherwise its write-ahead log is lost. "
            )
        raise click.ClickException(f"{problem}{member.how_to_salvage()}") from damage


# -- check


@click.command("check")
@click.argument("directory", type=click.Path(path_type=Path))
@click.option("--wal-dir", type=click.Path(path_type=Path), help="WAL directory, if outside the data directory.")
@explained()
@exit_on_signals()
def check(directory: Path, wal_dir: Path | None) -> None:
    """Verify the files of the stopped member in DIRECTORY.

    Exits with 1 if any file is damaged, and with 2 if the check itself failed. Nothing is written to DIRECTORY.
    """
    member = stopped_member(directory, wal_dir)
    faults = []
    try:
        with member.held():
            if wal_dir is None and not (wal := Layout(directory).wal).exists():
                click.echo(
                    f"Warning: {wal} does not exist. If this member runs with --wal-dir, repeat this command with that "
                    "flag before you act on the result.",
                    err=True,
                )
            for finding in member.check():
                faults += [finding] if finding.fault else []
                click.echo(f"{'DAMAGED' if finding.fault else 'ok':8}{finding.part:10}{finding.fault or finding.text}")
    except (CopyFailed, DirectoryInUse, StartRefused, OSError) as error:
        reason = f"{in_use(error)}: stop that process first" if isinstance(error, DirectoryInUse) else error
        click.echo(f"Error: the check could not be completed: {reason}", err=True)
        sys.exit(2)
    if faults and all(finding.is_log_fault for finding in faults):
        click.echo(member.how_to_salvage())
    sys.exit(bool(faults))


# -- recover


@click.command("recover")
@click.argument("directories", nargs=-1, required=True, type=click.Path(path_type=Path))
@explained()
@exit_on_signals()
def recover(directories: Sequence[Path]) -> None:
    """Explain how to recover from quorum loss using the surviving data DIRECTORIES, and what would be lost.

    The members must be stopped. Their data is not modified.
    """
    with ExitStack() as stack:
        candidates = [_candidate(directory, stack) for directory in directories]
    for line in _advice(candidates):
        click.echo(escape_line(line))


def _candidate(directory: Path, stack: ExitStack) -> Survivor:
    member = stopped_member(directory)
    stack.enter_context(member.held())
    with suggesting_salvage(member):
        log = member.read_log()
    return member.read_survivor(log)


def _advice(candidates: Sequence[Survivor]) -> Iterator[str]:
    require_one_history(candidates)
    for one in candidates:
        own = next((each for each in one.own.members if each.id == one.log.member_id), None)
        yield (
            f"{one.data_dir}: member {one.log.member_id:x} {own.name if own else '(removed from the cluster)'}, "
            f"entries up to {one.log.last_index} of term {one.log.last_term}, committed "
            f"{one.log.contents.hard_state.commit}, database at revision {one.revision}"
        )
        if one.mark is not None:
            yield f"  It starts only with --force-new-cluster, because {one.mark}"
    remaining = [one for one in candidates if any(each.id == one.log.member_id for each in one.own.members)]
    if not remaining:
        raise click.ClickException(
            "none of these members belongs to the cluster according to its own log, so none can be started: save the "
            "data with `trioetcd utl export DIRECTORY FILE`, and restore that snapshot"
        )
    best = most_up_to_date(remaining)
    voters = {one.id: one for one in best.own.members if not one.is_learner}
    startable = {one.log.member_id: one for one in remaining if one.mark is None and one.log.member_id in voters}
    complete = [member_id for member_id, one in startable.items() if one.has_entry(*best.committed)]
    behind = [member_id for member_id in startable if member_id not in complete]
    quorum, survive = len(voters) // 2 + 1, f"{len(startable)} of {len(voters)} voters survive"
    yield ""
    yield f"The voters of the cluster: {', '.join(f'{one.name} ({one.id:x})' for one in voters.values())}."
    if len(startable) >= quorum > len(behind) and complete:
        yield f"{survive}, a majority. Start them normally: nothing is lost."
        return
    if len(behind) >= quorum and complete:  # in a bare majority, every election needs the vote of a complete member
        first = " and ".join(voters[member_id].name for member_id in [*complete, *behind][:quorum])
        yield (
            f"{survive}, but a majority lacks committed entries, as when volumes were restored from snapshots of "
            f"different moments. Start only {first} first, and the others once the cluster serves."
        )
        return
    problem = "which is not a majority" if len(startable) < quorum else "but they lack committed entries"
    yield (
        f"{survive}, {problem}. The most up-to-date log is in {best.data_dir}. It contains all acknowledged writes up "
        f"to entry {best.committed[0]}. Later writes are lost if they reached only the other members."
    )
    directory = shlex.quote(str(best.data_dir))
    yield "Restart the other members if you can. Otherwise back up this one and start it as a single-member cluster:"
    yield f"  {_backup_command(best.data_dir)}"
    if (note := Layout(best.data_dir).force_note).exists():
        yield f"  rm {shlex.quote(str(note))}   # it was forced before, and this file disables the flag"
    yield f"  trioetcd serve --data-dir {directory} --force-new-cluster ...   # and its other flags"
    yield "With --config-file, flags are ignored. Add this line to the file instead, and remove it after the start:"
    yield "  force-new-cluster: true"


def _backup_command(data_dir: Path) -> str:
    """Copy to an unused name, because `cp` would put the copy inside an earlier one."""
    if data_dir.name in ("", "..") or data_dir.is_symlink():
        data_dir = data_dir.resolve()
    copies = (Path(f"{data_dir}.copy{number if number > 1 else ''}") for number in count(1))
    layout = Layout(data_dir)
    has_links = any(one.is_symlink() for one in (layout.member, layout.database, layout.snapshots, layout.wal))
    options = "-aL" if has_links else "-a"  # a copied link would still lead to the files that the force changes
    return shlex.join(["cp", options, str(data_dir), str(next(one for one in copies if not one.exists()))])


# -- wal dump


@explained()
def dump_log(data_dir: Path, wal_dir: Path | None, first_index: int) -> None:
    """Print the index, term and contents of each WAL entry."""
    member = stopped_member(data_dir, wal_dir)
    with member.held(), suggesting_salvage(member):
        log = member.read_log()
        click.echo(
            f"member {log.member_id:x}, cluster {log.cluster_id:x}, snapshot at entry {log.start.index}, term "
            f"{log.contents.hard_state.term}, committed {log.contents.hard_state.commit}"
        )
        for entry in log.contents.entries:
            if entry.index >= first_index:
                click.echo(f"{entry.index}\t{entry.term}\t{escape_line(_description(entry))}")


def _description(entry: Entry) -> str:
    if entry.type is not EntryType.NORMAL:
        return repr(decode_conf_change(entry.data))
    if not entry.data:
        return "empty entry from a new leader"
    proposal = decode_proposal(entry.data)
    return "; ".join(f"{one.username + ': ' if one.username else ''}{one.op!r}" for one in proposal.requests)
