"""The `export` and `import` commands, which copy keys to and from files."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from itertools import chain, repeat
from pathlib import Path
from typing import Final

import click
import trio

from trioetcd.api import messages as m
from trioetcd.cli.ctl.arguments import OneOf, command
from trioetcd.cli.ctl.command import Invocation, printing, unbounded
from trioetcd.cli.ctl.exits import Exit, Refusal, bad_arguments
from trioetcd.cli.ctl.json_lines import ACCEPTED_FORMATS, KeyLine, LeaseLine, LineError, key_line, lease_line, read_line
from trioetcd.cli.ctl.key_dump import DUMP_CHARACTERS_MAX, Dump, is_dump, read_dump
from trioetcd.cli.ctl.progress import Progress
from trioetcd.cli.ctl.text_input import open_text
from trioetcd.cli.file_argument import FileArgument
from trioetcd.cli.input_file import InputFile
from trioetcd.cli.output_file import output_file
from trioetcd.cli.process.interrupts import raise_if_interrupted
from trioetcd.client import Client, LeaseNotFound, RequestTooLarge, put_op
from trioetcd.client.batches import call_for_each, grant_missing, write_in_parts

_BLANK: Final = "\ufeff \t\r\n"
_OPS_MAX: Final = 100
_BATCH_BYTES_MAX: Final = 500_000
"""The batch limits. By default, etcd accepts 128 operations and 1.5 MiB per transaction."""


class _Count:
    """Counts keys, and prints the progress and the final total."""

    def __init__(self, verb: str) -> None:
        self._verb = verb
        self._count = 0
        self._progress = Progress()

    def add(self, count: int) -> None:
        self._count += count
        self._progress.update(f"{self._verb} {self._count:,} keys")

    def end(self) -> None:
        self._progress.clear()
        click.echo(f"{self._verb} {self._count:,} keys", err=True)


@command("export")
@click.argument("file", type=FileArgument(dir_okay=False, allow_dash=True), default="-")
@click.option("--prefix", default="", help="Export only keys with this prefix.")
@click.option("--rev", type=click.IntRange(0, 2**63 - 1), default=0, help="Export the keys as of this revision.")
@printing
async def export(call: Invocation, file: Path, prefix: str, rev: int) -> None:
    """Write all keys with their values and leases to FILE, or standard output, as JSON lines.

    All keys are read at one revision. If a key's lease ends during the export, the key is read again, and omitted if
    it is gone. With --rev, a key whose lease has ended is exported without that lease instead. An existing FILE is
    replaced only when the export is complete.
    """
    count, is_stdout = _Count("exported"), str(file) == "-"
    try:
        with nullcontext(sys.stdout.buffer) if is_stdout else output_file(file, keep_mode=True, streams=True) as output:
            await _export(call.client, os.fsencode(prefix), output.write, count, rev)
            output.flush()
    except OSError as error:
        if is_stdout and isinstance(error, BrokenPipeError):  # `| head` is not an error
            raise
        raise Refusal(f"{file}: {error.strerror or error}") from error
    count.end()


async def _export(
    client: Client, prefix: bytes, write: Callable[[bytes], object], count: _Count, revision: int = 0
) -> None:
    written = {0}  # lease IDs
    pairs: list[m.KeyValue] = []

    async def flush() -> None:
        ttls = await _granted_ttls(client, {pair.lease for pair in pairs} - written)
        moved: list[m.KeyValue] = []
        for pair in pairs:
            if pair.lease in ttls and pair.lease not in written:
                written.add(pair.lease)
                write(f"{lease_line(pair.lease, ttls[pair.lease])}\n".encode())
            has_ended = pair.lease not in written
            if has_ended and not revision:  # that deletes the key, unless it has left the lease
                moved += [now for now in (await client.get(pair.key)).kvs if now.lease != pair.lease]
                continue
            write(f"{key_line(replace(pair, lease=0) if has_ended else pair)}\n".encode())
            count.add(1)
        pairs[:] = moved

    async for pair in client.scan(prefix, prefix=True, revision=revision):
        pairs.append(pair)
        if len(pairs) >= _OPS_MAX:
            await flush()
    while pairs:
        await flush()


async def _granted_ttls(client: Client, lease_ids: Iterable[int]) -> dict[int, int]:
    """Look up leases concurrently, and return the TTLs of those that still exist."""
    ttls = {}

    async def look_up(lease_id: int) -> None:
        lease = await client.lease_time_to_live(lease_id)
        if lease.TTL >= 0:
            ttls[lease_id] = lease.grantedTTL

    await call_for_each(look_up, lease_ids)
    return ttls


@command("import")
@click.argument("file", type=InputFile(exists=True, dir_okay=False, allow_dash=True), default="-")
@click.option(
    "--format",
    "file_format",
    type=OneOf("unsupported input format {}", ("auto", "map")),
    default="auto",
    help="With map, FILE is a YAML or JSON mapping.",
)
@click.option("--prefix", default="", help="With --format map, put the keys under this prefix.")
@unbounded
async def import_(call: Invocation, file: Path, file_format: str, prefix: str) -> None:
    """Import keys from FILE, or standard input.

    By default, FILE is the output of `export`, with its leases, or of `etcdctl get --prefix -w json`. The latter has no
    TTLs, so its leased keys are skipped.

    With --format map, FILE is a YAML or JSON mapping. Nested names are joined with a slash, and the items of a list are
    numbered from 0. Values are stored as they are typed, only the keys that differ are written, and none is deleted.

    FILE is validated before anything is written. Existing keys are overwritten, so an import can be repeated.
    """
    if file_format == "map":
        await _import_map(call, file, os.fsencode(prefix))
    elif prefix:
        raise bad_arguments("--prefix needs --format map; the other formats contain complete keys")
    else:
        await _import_recognized(call.client, file)


async def _import_map(call: Invocation, file: Path, prefix: bytes) -> None:
    from trioetcd.cli.ctl.documents import read_document  # noqa: PLC0415 # keeps the other formats fast
    from trioetcd.cli.ctl.key_map import KeyMap  # noqa: PLC0415
    from trioetcd.cli.ctl.map_comparison import differing, warnings_for  # noqa: PLC0415

    mapping = KeyMap(read_document(file), prefix)
    changed = await differing(call.client, mapping)
    warnings = await warnings_for(call.client, call.settings, mapping)
    if len(changed) > 1:
        await _require_fit(call.client, max(changed, key=lambda line: len(line.key) + len(line.value)))
    await _import_counted(call.client, changed)
    if unchanged := len(mapping.keys) - len(changed):
        click.echo(f"{unchanged:,} keys were already up to date", err=True)
    for warning in warnings:
        click.echo(f"Warning: {warning}", err=True)


async def _require_fit(client: Client, line: KeyLine) -> None:
    """No request reveals the server's size limit, so send the put in the branch of a transaction that never runs."""
    with _naming_oversized(ops := [put_op(line.key, line.value)]):
        await client.txn(failure=ops)


async def _import_recognized(client: Client, file: Path) -> None:
    with open_text(file) as text:
        blank = 0
        while (first := text.readline(DUMP_CHARACTERS_MAX + 1)) and not first.strip(_BLANK):
            blank += 1
        if is_dump(first):
            await _import_dump(client, read_dump(first, text))
            return
        lines = _numbered(chain(repeat("", blank), [first], text))
        if str(file) == "-":
            await _import_counted(client, lines)
            return
        for _ in lines:
            pass
    with open_text(file) as text:
        await _import_counted(client, _numbered(text))


async def _import_dump(client: Client, dump: Dump) -> None:
    await _import_counted(client, dump.keys)
    if dump.leased:
        click.echo(f"skipped {dump.leased:,} keys with a lease, because the dump has no TTLs", err=True)
    if dump.omitted:
        click.echo(f"Warning: the dump was filtered, and lacks {dump.omitted:,} keys of its range", err=True)


async def _import_counted(client: Client, lines: Iterable[LeaseLine | KeyLine]) -> None:
    count = _Count("imported")
    try:
        await _import(client, lines, count)
    finally:
        count.end()


async def _import(client: Client, lines: Iterable[LeaseLine | KeyLine], count: _Count) -> None:
    leases: dict[int, LeaseLine] = {}
    new_leases: list[LeaseLine] = []
    batch: dict[bytes, KeyLine] = {}
    size = 0

    async def flush() -> None:
        raise_if_interrupted()
        await _grant_all(client, new_leases)
        try:
            await _put_all(client, batch.values())
        except LeaseNotFound:  # a short lease has expired since an earlier batch
            await _grant_all(client, {leases[one.lease] for one in batch.values() if one.lease in leases})
            await _put_all(client, batch.values())
        count.add(len(batch))
        new_leases.clear()
        batch.clear()
        await trio.lowlevel.checkpoint_if_cancelled()  # a Ctrl-C that came with the response must not wait for input

    for line in lines:
        is_full = max(len(new_leases), len(batch)) == _OPS_MAX
        if is_full or (isinstance(line, KeyLine) and (line.key in batch or size + len(line.value) > _BATCH_BYTES_MAX)):
            await flush()
            size = 0
        if isinstance(line, LeaseLine):
            new_leases.append(leases.setdefault(line.id, line))
        else:
            batch[line.key] = line
            size += len(line.key) + len(line.value)
    await flush()


def _numbered(text: Iterable[str]) -> Iterator[LeaseLine | KeyLine]:
    """Yield the parsed lines. Errors include the line number."""
    hint = f"; {ACCEPTED_FORMATS}"  # until a valid line has shown the format
    for number, line in enumerate(text, start=1):
        if line.strip(_BLANK):
            try:
                yield read_line(line.lstrip("\ufeff"))
            except LineError as error:
                raise Refusal(f"line {number}: {error}{hint}", Exit.INVALID_INPUT) from error
            hint = ""


async def _grant_all(client: Client, leases: Iterable[LeaseLine]) -> None:
    await grant_missing(client, {line.id: line.ttl for line in leases})


async def _put_all(client: Client, lines: Iterable[KeyLine]) -> None:
    async def write(ops: Sequence[m.RequestOp]) -> None:
        with _naming_oversized(ops):
            await client.txn(success=ops)

    if puts := [put_op(line.key, line.value, lease=line.lease) for line in lines]:
        await write_in_parts(write, puts)


@contextmanager
def _naming_oversized(ops: Sequence[m.RequestOp]) -> Iterator[None]:
    """Raise `Refusal` if a single put is too large. A batch can still be split."""
    try:
        yield
    except RequestTooLarge as error:
        if len(ops) > 1 or (put := ops[0].request_put) is None:
            raise
        from trioetcd.cli.ctl.documents import quote_key  # noqa: PLC0415 # it imports PyYAML

        raise Refusal(
            f"{error.message}: the value of {quote_key(put.key)} has {len(put.value):,} bytes; "
            "shorten it, or raise the server's --max-request-bytes"
        ) from error
