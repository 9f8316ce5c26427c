"""Compares the keys of `import --format map` with those in the cluster. It only reads."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import islice
from typing import Final

from trioetcd.api import messages as m
from trioetcd.client import Client, PermissionDenied, prefix_end
from trioetcd.client.batches import write_in_parts
from trioetcd.tools.documents import Value
from trioetcd.tools.keys.key_map import KeyMap, join
from trioetcd.tools.keys.lines import KeyLine, count_keys
from trioetcd.util.terminal import quote_key

_READS_MAX: Final = 100
"""By default, etcd accepts 128 operations per transaction."""


async def differing(
    client: Client, mapping: KeyMap, *, only_missing: bool, note_kept: Callable[[bytes], None]
) -> list[KeyLine]:
    """Return the keys that are missing and, unless `only_missing`, those that have another value or a lease.

    With `only_missing`, the keys that have another value are passed to `note_kept`.
    Raises `InvalidInput` if a blank, which may be a template's unset variable, would erase a value.
    """
    wanted = mapping.keys.copy()

    async def compare(ops: Sequence[m.RequestOp]) -> None:
        for pair in await _read(client, ops):
            if not only_missing and pair.value and (blank := mapping.blanks.get(pair.key)) is not None:
                problem = 'which would erase its value in the cluster; if you mean that, write ""'
                raise mapping.document.error(blank.line, f"{_describe(pair.key, blank)}, {problem}")
            if only_missing and pair.value != wanted[pair.key].value:
                note_kept(pair.key)
            if only_missing or (pair.key, pair.value, pair.lease) == wanted[pair.key]:
                del wanted[pair.key]

    await _in_batches(compare, (m.RangeRequest(key=key) for key in mapping.keys))
    return [*wanted.values()]


async def warnings_for(client: Client, mapping: KeyMap, delete_command: Callable[[bytes], str]) -> list[str]:
    """Describe the blanks, and the outdated keys that will remain because `import` deletes nothing."""
    warnings = [
        f"{mapping.document.origin}, line {blank.line}: {_describe(key, blank)}, so it is stored as an empty value"
        for key, blank in mapping.blanks.items()
    ]
    search = _Search(client)
    in_lists = await search.trees([*mapping.lists, *await _emptied_lists(search, mapping)])
    if outdated := sorted(in_lists - mapping.keys.keys()):
        command = " &&\n  ".join(map(delete_command, outdated))
        warnings.append(
            f"the cluster's lists have {count_keys(len(outdated))} that the file lacks, which programs will still "
            f"read. To remove them, run:\n  {command}"
        )
    if search.denied:
        warnings.append(f"outdated keys may go unreported: you have no permission to read {quote_key(search.denied)}")
    return warnings


async def _emptied_lists(search: _Search, mapping: KeyMap) -> list[bytes]:
    """Removing the last item of a YAML list leaves `name:`. Only an item 0 in the cluster shows that it was a list."""
    firsts = {join(key, b"0"): key for key, blank in mapping.blanks.items() if blank.is_omitted}
    paths = set()
    for key in await search.trees([*firsts]):
        path = key
        while path not in firsts:
            path = path.rpartition(b"/")[0]
        paths.add(firsts[path])
    return sorted(paths)


class _Search:
    """Lists existing keys. A user who may read only the file's own keys can still import it."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.denied = b""
        """The start of the first range that could not be read."""

    async def trees(self, paths: Sequence[bytes]) -> set[bytes]:
        """Return the keys at and under these paths."""
        below = await self.ranges((folder, prefix_end(folder)) for folder in map(join, paths))
        return below | await self.ranges((path, b"") for path in paths if path)

    async def ranges(self, ranges: Iterable[tuple[bytes, bytes]]) -> set[bytes]:
        found: set[bytes] = set()

        async def collect(ops: Sequence[m.RequestOp]) -> None:
            try:
                found.update(pair.key for pair in await _read(self._client, ops))
            except PermissionDenied:
                if len(ops) > 1:
                    for op in ops:
                        await collect([op])
                elif not self.denied:
                    assert ops[0].request_range is not None
                    self.denied = ops[0].request_range.key

        await _in_batches(collect, (m.RangeRequest(key=key, range_end=end, keys_only=True) for key, end in ranges))
        return found


async def _in_batches(
    send: Callable[[Sequence[m.RequestOp]], Awaitable[None]], requests: Iterable[m.RangeRequest]
) -> None:
    ops = (m.RequestOp(request_range=request) for request in requests)
    while batch := [*islice(ops, _READS_MAX)]:
        await write_in_parts(send, batch)


async def _read(client: Client, ops: Sequence[m.RequestOp]) -> list[m.KeyValue]:
    pairs: list[m.KeyValue] = []
    for response in (await client.txn(success=ops)).responses:
        assert response.response_range is not None
        pairs += response.response_range.kvs
    return pairs


def _describe(key: bytes, blank: Value) -> str:
    states: dict[type, str] = {list: "is an empty list", dict: "is an empty mapping"}
    return f"{quote_key(key)} {states.get(type(blank.data), 'has no value')}"
