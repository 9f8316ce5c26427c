"""`trioetcd utl`: work on files, without a member. The commands, flags and outputs are those of `etcdutl`."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from trioetcd.cli.ctl.arguments import Unreadable
from trioetcd.cli.ctl.exits import Exit
from trioetcd.cli.ctl.settings import CtlGroup, Duration
from trioetcd.cli.files.output import FORMATS
from trioetcd.cli.leading import FlagsAnywhere

F = TypeVar("F", bound=Callable[..., Any])


class _Group(FlagsAnywhere, CtlGroup):
    """A group that ends as etcdutl does when the command line cannot be read."""

    leading = ()

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            raise Unreadable(f"unknown flag: {error.option_name}", Exit.ERROR, ctx) from error

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except click.UsageError as error:
            if isinstance(error, Unreadable):
                raise  # it says itself how it ends
            error.show()
            ctx.exit(Exit.ERROR)


def _common_options(command: F) -> F:
    """The options that all of etcdutl's commands take, whether or not they do something with them."""
    for option in (
        click.option(
            "--timeout",
            "wait_seconds",
            type=Duration(),
            default="10s",
            show_default=True,
            help="How long to wait for files that a process has in use; 0 is no limit.",
        ),
        click.option(
            "-w", "--write-out", type=FORMATS, default="simple", show_default=True, help="The output's format."
        ),
    ):
        command = option(command)
    return command


def member_options(command: F) -> F:
    """Options of commands that make a member's data directory: those of `serve` that have a say in it."""
    for option in (
        click.option(
            "--initial-advertise-peer-urls", default="http://localhost:2380", show_default=True, help="Its URLs."
        ),
        click.option(
            "--initial-cluster-token", default="etcd-cluster", show_default=True, help="Keeps clusters apart."
        ),
        click.option("--initial-cluster", default="", help="All members: NAME=URL,... The default is this one alone."),
        click.option("--wal-dir", default="", help="Its write-ahead log, when not in the data directory."),
        click.option("--data-dir", default="", help="Its data directory. The default is NAME.trioetcd."),
        click.option("--name", default="default", show_default=True, help="The name of the member that is made."),
    ):
        command = option(command)
    return command


@click.group(cls=_Group)
def utl() -> None:
    """Work on a member's files, without a member."""


@utl.group(cls=_Group)
def snapshot() -> None:
    """Look at snapshots, and make members from them."""


# Each command imports its implementation when it runs, so that no other command waits for storage to load.


@snapshot.command(needs="snapshot status requires exactly one argument")
@click.argument("file", type=click.Path(path_type=Path))
@_common_options
def status(file: Path, *, write_out: str, wait_seconds: float) -> None:
    """Read FILE through: its hash, revision, keys, size, version.

    The version is that of etcd whose format it has; etcd notes it from 3.6 on.
    """
    from trioetcd.cli.files.snapshot_files import describe  # noqa: PLC0415 # see above

    describe(file, write_out=write_out, wait_seconds=wait_seconds)


@snapshot.command(needs="snapshot restore requires exactly one argument")
@click.argument("file", type=click.Path(path_type=Path))
@_common_options
@member_options
@click.option("--skip-hash-check", is_flag=True, help="Take a file whose SHA-256 is missing or wrong.")
@click.option("--bump-revision", type=click.IntRange(min=0), default=0, help="Go on so many revisions later.")
@click.option("--mark-compacted", is_flag=True, help="Give up the history, as --bump-revision needs.")
@click.option("--initial-memory-map-size", type=click.IntRange(min=0), hidden=True)  # there is no memory map
def restore(file: Path, *, skip_hash_check: bool, bump_revision: int, mark_compacted: bool, **settings: Any) -> None:
    """Make a new member's data directory from FILE.

    Every member of the new cluster is made so, from the same FILE; then they are started, with the same flags.

    Clients that know revisions from after the snapshot (Kubernetes does) need --bump-revision, more than there can have
    been, with --mark-compacted: they are told to begin anew, and no revision means two things.
    """
    if bool(bump_revision) != mark_compacted:
        raise Unreadable(
            "--mark-compacted required if --bump-revision > 0, and not allowed without", Exit.BAD_ARGUMENTS
        )
    from trioetcd.cli.files.snapshot_files import restore_file  # noqa: PLC0415 # see above
    from trioetcd.cli.member.serve import UMASK  # noqa: PLC0415 # see above

    os.umask(UMASK)
    flags = member_flags(settings)
    restore_file(file, skip_hash_check=skip_hash_check, skipped_revisions=bump_revision, flags=flags)


@utl.command(needs="hashkv takes one argument <filename>", needs_code=Exit.ERROR)
@click.argument("source", metavar="FILENAME", type=click.Path(path_type=Path))
@click.option("--rev", type=click.IntRange(min=0), default=0, help="Hash the keys as of this revision, not the newest.")
@_common_options
def hashkv(source: Path, *, rev: int, write_out: str, wait_seconds: float) -> None:
    """Hash the keys with their history, as `endpoint hashkv` does.

    FILENAME is a snapshot, or the data directory of a stopped member, of trioetcd or etcd. It is not changed.
    """
    from trioetcd.cli.files.hash_kv import hash_files  # noqa: PLC0415 # see above

    hash_files(source, revision=rev, write_out=write_out, wait_seconds=wait_seconds)


@utl.command(needs_code=Exit.ERROR, ignores_more=True)
@click.option("--data-dir", type=click.Path(path_type=Path), required=True, help="The member's data directory.")
@_common_options
def defrag(data_dir: Path, *, wait_seconds: float, **_: str) -> None:
    """Give back the room of what was deleted.

    The member must not run; `trioetcd defrag` does so while it does.
    """
    from trioetcd.cli.files.upkeep import defragment  # noqa: PLC0415 # see above

    defragment(data_dir, wait_seconds=wait_seconds)


@utl.command(needs_code=Exit.ERROR, ignores_more=True)
@click.option("--data-dir", type=click.Path(path_type=Path), required=True, help="The member's data directory.")
@click.option("--target-version", required=True, help="The version of etcd to go to: X.Y, 3.5 or later.")
@click.option("--force", is_flag=True, hidden=True)  # there is no failure of a migration to pass over
@_common_options
def migrate(data_dir: Path, *, target_version: str, wait_seconds: float, **_: object) -> None:
    """Say how a member's files go to another etcd version.

    The files of a stopped member have one format for all versions, so nothing is changed.
    """
    from trioetcd.cli.files.upkeep import migrate as tell  # noqa: PLC0415 # see above

    tell(data_dir, target=target_version, wait_seconds=wait_seconds)


@utl.command(ignores_more=True)
@_common_options
def version(**_: object) -> None:
    """Print the version, and what it runs on."""
    from trioetcd.cli.main import print_versions  # noqa: PLC0415 # which imports this

    print_versions("etcdutl")


@utl.group(cls=_Group)
def wal() -> None:
    """Look at the write-ahead log of a stopped member."""


@wal.command()
@click.argument("directory", type=click.Path(path_type=Path))
@click.option("--wal-dir", type=click.Path(path_type=Path), help="Its write-ahead log, when not in the data directory.")
@click.option("--start-index", type=int, default=0, help="Leave out entries before this one.")
def dump(directory: Path, wal_dir: Path | None, start_index: int) -> None:
    """Print the log of the stopped member in DIRECTORY.

    A line has an entry's index, term and request.
    """
    from trioetcd.cli.files.stopped import dump_log  # noqa: PLC0415 # see above

    dump_log(directory, wal_dir, start_index)


@utl.command("import")
@click.argument("sources", metavar="SOURCE...", nargs=-1, required=True, type=click.Path(path_type=Path))
@member_options
@click.option("--source-wal-dir", type=click.Path(path_type=Path), help="etcd's log, when not in its data directory.")
@click.option("--skip-hash-check", is_flag=True, help="Take a file without SHA-256, such as a copy of member/snap/db.")
def import_(sources: tuple[Path, ...], *, source_wal_dir: Path | None, skip_hash_check: bool, **settings: str) -> None:
    """Make a new member's data directory from etcd's files.

    SOURCE is a snapshot, or the data directories of a stopped etcd cluster, of which the most up-to-date is used. Keys
    and their history, leases, alarms, users and roles are imported. Create every new member from the same SOURCE.
    """
    from trioetcd.cli.files.etcd_files import import_files  # noqa: PLC0415 # see above
    from trioetcd.cli.member.serve import UMASK  # noqa: PLC0415 # see above

    os.umask(UMASK)
    import_files(sources, wal_directory=source_wal_dir, skip_hash_check=skip_hash_check, flags=member_flags(settings))


@utl.command("export")
@click.argument("sources", metavar="SOURCE...", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--wal-dir", type=click.Path(path_type=Path), help="The member's log, when not in its data directory.")
@click.option("--skip-hash-check", is_flag=True, help="Take a snapshot whose SHA-256 is missing or wrong.")
def export(sources: tuple[Path, ...], file: Path, *, wal_dir: Path | None, skip_hash_check: bool) -> None:
    """Write FILE, a snapshot for `etcdutl snapshot restore`.

    SOURCE is a snapshot, or the data directories of a stopped trioetcd cluster, of which the most up-to-date is used.
    """
    from trioetcd.cli.files.etcd_files import export_files  # noqa: PLC0415 # see above

    export_files(sources, file, wal_directory=wal_dir, skip_hash_check=skip_hash_check)


def member_flags(settings: dict[str, Any]) -> dict[str, str]:
    return {name.replace("_", "-"): text for name, text in settings.items()}
