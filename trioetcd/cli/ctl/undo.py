"""`undo`, and the list of the deletions that it can undo."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncGenerator
from contextlib import aclosing

import click

from trioetcd.api import messages as m
from trioetcd.cli.ctl.arguments import command
from trioetcd.cli.ctl.command import Invocation, unbounded
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.export_import import put_back
from trioetcd.cli.ctl.json_lines import KeyLine, bytes_field
from trioetcd.cli.ctl.key_reports import KeyList, count_keys, keep_registrations, require_no_registrations
from trioetcd.cli.ctl.output.terminal import escape_line
from trioetcd.client import Client, Compacted, RolledBack
from trioetcd.client.batches import granted_ttls, is_place


async def _deletions(
    client: Client, key: str, first: int, *, prefix: bool
) -> AsyncGenerator[tuple[int, list[m.KeyValue]], None]:
    """Yield each revision that has deleted keys, with those keys as they were, unless that has been compacted."""
    revision, pairs = 0, []
    async with client.history(os.fsencode(key), prefix=prefix, start_revision=first, deletions=True) as events:
        if events.compact_revision:
            click.echo(f"Deletions up to revision {events.compact_revision} have been compacted.", err=True)
        async for event in events:
            if event.kv is not None and event.prev_kv is not None:
                if pairs and event.kv.mod_revision != revision:
                    yield revision, pairs
                    pairs = []
                revision = event.kv.mod_revision
                pairs.append(event.prev_kv)
    if pairs:
        yield revision, pairs


async def print_deletions(call: Invocation, key: str, first: int, *, prefix: bool) -> None:
    """The store does not record why a key was deleted, so this omits whatever `undo` would not put back."""
    ttls, asked, omitted = {0: 0}, {0}, 0
    async with aclosing(_deletions(call.client, key, first, prefix=prefix)) as deletions:
        async for revision, pairs in deletions:
            leases = {one.lease for one in pairs if not is_place(one.key, one.value, one.lease, is_certain=True)}
            ttls |= await granted_ttls(call.client, leases - asked)
            asked |= leases
            if not leases & ttls.keys():
                omitted += 1
            elif call.display.is_simple:
                ends = dict.fromkeys(one.key.decode("utf-8", "surrogateescape") for one in (pairs[0], pairs[-1]))
                call.display.line(f"{revision}\t{count_keys(len(pairs))}\t{escape_line(' to '.join(ends))}")
            else:
                names = bytes_field("first_key", pairs[0].key) | bytes_field("last_key", pairs[-1].key)
                call.display.line(json.dumps({"revision": revision, "keys": len(pairs), **names}))
    if omitted:
        click.echo(f"Omitted {omitted:,} that deleted only locks, or keys whose leases have ended.", err=True)


@command("undo", needs="undo needs one revision")
@click.argument("revision", type=click.IntRange(2, 2**63 - 1))
@click.option("--prefix", default="", help="Put back only the keys with this prefix. Only those must be readable.")
@keep_registrations
@unbounded
async def undo(call: Invocation, revision: int, prefix: str, *, keep_registrations: bool) -> None:
    """Put back the keys that REVISION deleted, as listed by `history --deletions`.

    The keys get their former values and leases, and new revisions. A key that has been written or deleted since is left
    alone, so the command can be repeated. Locks, elections and the keys of ended leases are skipped and named.
    """
    client, deleted, later, ended = call.client, {}, KeyList(), KeyList()
    try:
        await client.get(os.fsencode(prefix) or b"\0", revision=revision - 1, count_only=True)
    except RolledBack:
        raise
    except Compacted as error:
        raise Refusal(f"the keys before revision {revision} have been compacted; use a backup") from error
    async with aclosing(_deletions(client, prefix, revision, prefix=True)) as deletions:
        async for number, pairs in deletions:
            if number == revision:
                deleted = {one.key: KeyLine(one.key, one.value, one.lease) for one in pairs}
                continue
            for one in pairs:
                if deleted.pop(one.key, None):
                    later.add(one.key)
    if not (deleted or later.count):
        raise Refusal(f"revision {revision} deleted no key{prefix and ' with that prefix'}; see `history --deletions`")
    live = {0, *await granted_ttls(client, {one.lease for one in deleted.values()} - {0})}
    for key in [key for key, one in deleted.items() if one.lease not in live]:
        ended.add(deleted.pop(key).key)
    doubtful = await put_back(client, deleted.values(), keeps_registrations=keep_registrations)
    later.report(f"skipped {count_keys(later.count)} that a later revision deleted again:")
    ended.report(f"skipped {count_keys(ended.count)} with a lease that has ended:")
    require_no_registrations(doubtful)
