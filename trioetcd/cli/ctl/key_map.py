"""`import --format map`, which reads keys from a nested YAML or JSON mapping."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from trioetcd.api import messages as m
from trioetcd.cli.ctl.documents import EXPANDED_BYTES_MAX, Document, Value, quote
from trioetcd.cli.ctl.json_lines import KeyLine
from trioetcd.client import Client
from trioetcd.client.batches import write_in_parts

_READS_MAX: Final = 100
"""By default, etcd accepts 128 operations per transaction."""


def keys_of(document: Document, prefix: bytes) -> list[KeyLine]:
    """Return a key for each scalar. Raises `Refusal`, which names the line."""
    root = document.root
    if not isinstance(root.data, dict | None):
        raise document.error(root.line, f"--format map needs a YAML or JSON mapping, but the file is {root.kind}")
    folder = prefix if not prefix or prefix.endswith(b"/") else prefix + b"/"
    keys: list[KeyLine] = []
    lines: dict[bytes, int] = {}
    size = 0
    for key, value in _leaves(root.data or {}, folder):
        if not isinstance(value.data, bytes):
            text = '"" for an empty value, or "null" for that word' if value.data is None else "it as text in quotes"
            raise document.error(value.line, f"the value of {quote(key)} is {value.kind}; write {text}")
        if not key:
            raise document.error(value.line, "the key is empty")
        if key in lines:
            raise document.error(value.line, f"{quote(key)} is already in line {lines[key]}; remove one")
        if (size := size + len(key) + len(value.data)) > EXPANDED_BYTES_MAX:  # each key repeats the names above it
            raise document.error(value.line, f"the keys and values exceed the limit of {EXPANDED_BYTES_MAX >> 20} MiB")
        lines[key] = value.line
        keys.append(KeyLine(key, value.data, 0))
    return keys


def _leaves(mapping: dict[bytes, Value], folder: bytes) -> Iterator[tuple[bytes, Value]]:
    for name, value in mapping.items():
        if not isinstance(value.data, dict):
            yield folder + name, value
        elif value.data:
            yield from _leaves(value.data, folder + name + b"/")


async def differing(client: Client, keys: Sequence[KeyLine]) -> list[KeyLine]:
    """Return the keys that are missing, have another value, or would expire with a lease."""
    wanted = {line.key: line for line in keys}

    async def compare(ops: Sequence[m.RequestOp]) -> None:
        for response in (await client.txn(success=ops)).responses:
            assert response.response_range is not None
            for pair in response.response_range.kvs:
                if (pair.key, pair.value, pair.lease) == wanted[pair.key]:
                    del wanted[pair.key]

    for start in range(0, len(keys), _READS_MAX):
        batch = keys[start : start + _READS_MAX]
        await write_in_parts(compare, [m.RequestOp(request_range=m.RangeRequest(key=line.key)) for line in batch])
    return [*wanted.values()]
