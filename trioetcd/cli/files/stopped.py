"""Commands that inspect stopped members: `check DIR` and `utl wal dump`."""

import shlex
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from trioetcd.cli.files.errors import explained
from trioetcd.config import LogConfig, StartRefused
from trioetcd.config.layout import Layout
from trioetcd.log import make_logger, open_sink
from trioetcd.raft import decode_conf_change
from trioetcd.raft.types import Entry, EntryType
from trioetcd.startup.files.inspection import StoppedMember
from trioetcd.startup.restore.errors import in_use
from trioetcd.storage.disk.filesystem import DirectoryInUse, ReadOnlyFileSystem
from trioetcd.storage.engine.closed_copy import CopyFailed
from trioetcd.storage.requests import decode_proposal
from trioetcd.storage.wal import WalDamage
from trioetcd.util import file_checks
from trioetcd.util.fatal_signals import exit_on_signals
from trioetcd.util.terminal import escape_line


def stopped_member(data_dir: Path, wal_dir: Path | None = None) -> StoppedMember:
    log = make_logger(LogConfig(), sink=open_sink(LogConfig().outputs))
    return StoppedMember(data_dir=data_dir, wal_dir=wal_dir, filesystem=ReadOnlyFileSystem(), log=log)


@contextmanager
def suggesting_salvage(member: StoppedMember, *, if_missing: str = "", if_damaged: str = "") -> Iterator[None]:
    """Add the remedy to an error about a member's WAL.

    `if_missing` is how to pass a separate WAL directory to the command, by default through a link. `if_damaged` is what
    to check before a salvage.
    """
    try:
        yield
    except WalDamage as damage:
        problem = f"{damage}\n{if_damaged}"
        if damage.file == (wal := Layout(member.data_dir).wal) and not file_checks.exists(wal):
            remedy = if_missing or (
                "link that directory and repeat this command:\n"
                f"  ln -s WAL-DIR {shlex.quote(str(wal))}   # WAL-DIR must be an absolute path\n"
            )
            problem = (
                f"{wal} does not exist. If this member runs with --wal-dir, {remedy}"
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
            if wal_dir is None and not file_checks.exists(wal := Layout(directory).wal):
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
