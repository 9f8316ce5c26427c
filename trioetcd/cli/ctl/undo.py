"""`undo`: puts back the keys that one revision deleted."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

import click

from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.deletions import Search, is_readable
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.json_lines import KeyLine
from trioetcd.cli.ctl.key_reports import KeyList, Tally, keep_registrations
from trioetcd.cli.ctl.key_writer import KeyWriter
from trioetcd.cli.ctl.undo_remainder import RemainderFile, read_remainder
from trioetcd.cli.file_argument import FileArgument
from trioetcd.cli.process.cleanup import before_killed, deferring_signals
from trioetcd.client import Client, Compacted, PermissionDenied, RolledBack
from trioetcd.client.batches import is_lock, is_place


@command("undo", needs="undo needs one revision")
@click.argument("revision", type=click.IntRange(2, 2**63 - 1))
@click.option("--prefix", default="", help="Put back only the keys with this prefix. Only those must be readable.")
@click.option(
    "--saved",
    type=FileArgument(exists=True, dir_okay=False),
    help="Take the keys from this file, which an unfinished undo of REVISION has saved. A key that was deleted again "
    "comes back if that deletion has been compacted too.",
)
@keep_registrations
@unbounded
async def undo(call: Invocation, revision: int, prefix: str, saved: Path | None, *, keep_registrations: bool) -> None:
    """Put back the keys that REVISION deleted, as listed by `history --deletions`.

    The keys get their former values and leases, and new revisions. A key that has been written or deleted since is left
    alone, so the command can be repeated. The keys of locks, elections and ended leases are skipped and named. If that
    leaves none, or if one may be a service's registration, the exit status is 1.

    The command first reads all deleted keys and values into memory, so that a compaction cannot interrupt it. It then
    writes them in batches, not atomically, and waits if the database is full. If it has to wait, or stops halfway, it
    saves the remaining keys in the temporary directory, for --saved. It works with the same versions of etcd as
    `history`.
    """
    tally = Tally("put back", source="the deleted one")
    client, key_prefix = call.client, os.fsencode(prefix)
    try:
        if saved is None:
            lines = await _deleted(client, key_prefix, revision, tally.deleted_again)
        else:
            lines = read_remainder(saved, key_prefix)
            await _drop_deleted_again(client, key_prefix, revision, lines, tally.deleted_again)
    except PermissionDenied as error:
        raise Refusal(f"{error.message}: pass a --prefix under which this user may read and write all keys") from error
    await _put_back(client, key_prefix, revision, [*lines.values()], tally, keeps_registrations=keep_registrations)
    if not (tally.count or tally.kept):
        raise Refusal("no key could be put back")
    if saved is not None:
        click.echo("The saved files contain values, so delete them when you no longer need them.", err=True)


async def _put_back(
    client: Client, prefix: bytes, revision: int, lines: Sequence[KeyLine], tally: Tally, *, keeps_registrations: bool
) -> None:
    file = RemainderFile(revision)

    def save() -> None:
        with deferring_signals():
            finished = writer.finished_lines
            skipped = [one for one in lines[:finished] if is_place(*one) and not (keeps_registrations or is_lock(*one))]
            if writer.needed_space and (remaining := [*skipped, *lines[finished:]]):
                file.save(remaining)

    writer = KeyWriter(
        client, tally, only_missing=True, keeps_registrations=keeps_registrations, skips_ended=True, on_full=save
    )
    with before_killed(save):
        try:
            await writer.write(lines)
        except BaseException:
            # Skipped registrations are a common failure, and need no file while the history has them.
            if writer.finished_lines < len(lines) or not await is_readable(client, prefix, revision - 1):
                save()
            raise
    file.remove()


async def _drop_deleted_again(
    client: Client, prefix: bytes, revision: int, lines: dict[bytes, KeyLine], deleted_again: KeyList
) -> None:
    """Remove the keys that were deleted after `revision`, as far as the remaining history shows."""
    start, search = revision + 1, Search()
    async with search.showing():
        while True:
            try:
                async with client.history(prefix, prefix=True, start_revision=start, deletions=True) as events:
                    async for event in events:
                        search.found += 1
                        if event.kv is not None and lines.pop(event.kv.key, None) is not None:
                            deleted_again.add(event.kv.key)
                return
            except RolledBack:
                raise
            except Compacted as error:
                start = max(error.revision, start + 1)


async def _deleted(client: Client, prefix: bytes, revision: int, deleted_again: KeyList) -> dict[bytes, KeyLine]:
    """Return the keys that `revision` deleted, and no later one did."""
    compacted = Refusal(
        f"the keys before revision {revision} have been compacted; put them back from a backup. If an unfinished undo "
        f"has left trioetcd-undo-{revision}-*.jsonl in the temporary directory, pass that file to --saved instead"
    )
    if not await is_readable(client, prefix, revision - 1):
        raise compacted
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
    return lines
