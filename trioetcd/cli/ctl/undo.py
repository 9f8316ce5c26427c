"""`undo`: puts back the keys that one revision deleted."""

from __future__ import annotations

import os
from pathlib import Path

import click

from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.deletions import Search, is_readable
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.json_lines import KeyLine
from trioetcd.cli.ctl.key_reports import KeyList, Tally, keep_registrations
from trioetcd.cli.ctl.key_writer import KeyWriter
from trioetcd.cli.ctl.undo_remainder import read_remainder, saving_remainder
from trioetcd.cli.file_argument import FileArgument
from trioetcd.client import Client, Compacted, PermissionDenied, RolledBack


@command("undo", needs="undo needs one revision")
@click.argument("revision", type=click.IntRange(2, 2**63 - 1))
@click.option("--prefix", default="", help="Put back only the keys with this prefix. Only those must be readable.")
@click.option(
    "--saved",
    type=FileArgument(exists=True, dir_okay=False),
    help="If REVISION has been compacted, take its keys from this file, which an unfinished undo has saved.",
)
@keep_registrations
@unbounded
async def undo(call: Invocation, revision: int, prefix: str, saved: Path | None, *, keep_registrations: bool) -> None:
    """Put back the keys that REVISION deleted, as listed by `history --deletions`.

    The keys get their former values and leases, and new revisions. A key that has been written or deleted since is left
    alone, so the command can be repeated. The keys of locks, elections and ended leases are skipped and named. If that
    leaves none, or if one may be a service's registration, the exit status is 1.

    The command first reads all deleted keys and values into memory, so that a compaction cannot interrupt it. It then
    writes them in batches, not atomically, and waits if the database is full. If it fails or is interrupted halfway,
    it saves the remaining keys as trioetcd-undo-REVISION-*.jsonl in the temporary directory, for --saved. It works with
    the same versions of etcd as `history`.
    """
    tally = Tally("put back", source="the deleted one")
    try:
        lines = await _deleted(call.client, os.fsencode(prefix), revision, saved, tally.deleted_again)
    except PermissionDenied as error:
        raise Refusal(f"{error.message}: pass a --prefix under which this user may read and write all keys") from error
    writer = KeyWriter(
        call.client,
        tally,
        only_missing=True,
        keeps_registrations=keep_registrations,
        skips_ended=True,
        waits_for_space=True,
    )
    with saving_remainder(writer, lines, revision):
        await writer.write(lines)
    if not (tally.count or tally.kept):
        raise Refusal("no key could be put back")


async def _deleted(
    client: Client, prefix: bytes, revision: int, saved: Path | None, deleted_again: KeyList
) -> list[KeyLine]:
    """Return the keys that `revision` deleted, and no later one did."""
    compacted = Refusal(f"the keys before revision {revision} have been compacted; put them back from a backup")
    if not await is_readable(client, prefix, revision - 1):
        if saved is None:
            raise compacted
        return read_remainder(saved, prefix)
    lines: dict[bytes, KeyLine] = {}
    search = Search()
    try:
        async with (
            search.showing(),
            client.history(prefix, prefix=True, start_revision=revision, deletions=True) as events,
        ):
            async for event in events:
                search.found += 1
                if event.kv is not None and event.kv.mod_revision > revision:
                    if lines.pop(event.kv.key, None):
                        deleted_again.add(event.kv.key)
                    elif not (lines or deleted_again.count):
                        break
                elif (old := event.prev_kv) is None:
                    raise compacted
                else:
                    lines[old.key] = KeyLine(old.key, old.value, old.lease)
    except RolledBack:
        raise
    except Compacted as error:
        if not await is_readable(client, prefix, revision - 1):
            raise compacted from error
        raise Refusal(
            f"revision {error.revision - 1} deleted too many keys for the member's free memory; select fewer with "
            f"--prefix, or pass the output of `trioetcd export --rev {revision - 1} --prefix PREFIX` to "
            "`trioetcd import --only-missing`"
        ) from error
    if not (lines or deleted_again.count):
        raise Refusal(
            f"revision {revision} deleted no key{' with that prefix' if prefix else ''}; "
            "`trioetcd history PREFIX --prefix --deletions` lists the revisions that did"
        )
    return [*lines.values()]
