"""The `snapshot save` command."""

from __future__ import annotations

import hashlib
import re
from datetime import UTC, datetime
from io import BufferedIOBase
from pathlib import Path
from typing import Final

import click
import trio

from trioetcd.cli.ctl.arguments import Unreadable
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.exits import Exit, Refusal, bad_arguments
from trioetcd.cli.ctl.output.terminal import escape_line, escape_text
from trioetcd.cli.ctl.progress import Progress
from trioetcd.cli.ctl.settings import CtlGroup, Duration
from trioetcd.cli.output_file import output_file
from trioetcd.client import Client, EtcdError

_DIGEST_BYTES: Final = 32


class _SnapshotGroup(CtlGroup):
    """Suggests `trioetcd utl` for etcdctl 3.5's `snapshot status` and `snapshot restore` commands."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in ("status", "restore"):
            raise Unreadable(f"use `trioetcd utl snapshot {args[0]}` instead", Exit.ERROR)
        return super().resolve_command(ctx, args)


@click.group(cls=_SnapshotGroup)
def snapshot() -> None:
    """Save snapshots. Use `trioetcd utl snapshot` to inspect or restore them."""


@snapshot.command(needs="snapshot save expects one argument <filename>")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--every", type=Duration(), help="Save a snapshot at this interval until interrupted.")
@click.option("--keep", type=click.IntRange(min=1), default=None, help="Number of snapshots to keep with --every.")
@unbounded
async def save(call: Invocation, file: Path, every: float | None, keep: int | None) -> None:
    """Save a snapshot of a member to FILE.

    FILE is written atomically and is readable only by its owner.

    With --every, a UTC timestamp is added to each name: backup.snap becomes backup-20270131T235900Z.snap. A failed
    snapshot is reported, and the schedule continues.
    """
    if every is None:
        if keep is not None:
            raise bad_arguments("--keep requires --every")
        await _save(call, file)
        return
    while True:
        started = trio.current_time()
        stamp = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
        try:
            await _save(call, file.with_stem(f"{file.stem}-{stamp}"))
        except (EtcdError, Refusal) as error:
            click.echo(f"Error: {escape_text(str(error))}", err=True)
        else:
            _remove_old(file, keep)
        await trio.sleep_until(started + every)


def _remove_old(file: Path, keep: int | None) -> None:
    """Delete all but the newest `keep` snapshots that `--every` created."""
    name = re.compile(re.escape(file.stem) + r"-\d{8}T\d{6}Z" + re.escape(file.suffix))
    saved = sorted(path for path in file.parent.iterdir() if name.fullmatch(path.name))
    for path in saved[:-keep] if keep else ():
        path.unlink()


async def _save(call: Invocation, file: Path) -> None:
    try:
        with output_file(file) as output:
            version = await _receive(call.client, output)
    except EtcdError as error:
        raise Refusal(error.message, Exit.INTERRUPTED) from error
    except OSError as error:
        raise Refusal(f"{file}: {error.strerror or error}", Exit.INTERRUPTED) from error
    click.echo(f"Snapshot saved at {file}")
    if version:
        click.echo(f"Server version {escape_line(version)}")


async def _receive(client: Client, file: BufferedIOBase) -> str:
    """Download and verify a snapshot, and return the version that the server reports."""
    digest, tail, size = hashlib.sha256(), b"", 0
    progress = Progress()
    output = trio.wrap_file(file)
    async with client.snapshot() as pieces:
        async for piece in pieces:
            await output.write(piece)
            size += len(piece)
            tail += piece
            digest.update(tail[:-_DIGEST_BYTES])
            tail = tail[-_DIGEST_BYTES:]
            progress.update(f"{size / 1e6:,.1f} of {(size + pieces.remaining_bytes) / 1e6:,.1f} MB")
    progress.clear()
    if tail != digest.digest():
        raise Refusal("the snapshot is damaged: its SHA-256 does not match; nothing was saved", Exit.INTERRUPTED)
    return pieces.version
