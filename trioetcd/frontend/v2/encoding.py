"""Encodes v2 key responses as JSON identical to etcd's. Large directories are encoded incrementally."""

import re
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from typing import Final
from weakref import WeakValueDictionary

from trioetcd.api.json_codec.encoder import quote
from trioetcd.storage.mvcc.sort_runs import sort_runs
from trioetcd.storage.v2.errors import V2Error
from trioetcd.storage.v2.events import Event, NodeInfo, ttl_seconds
from trioetcd.storage.v2.request import KEYS_PATH
from trioetcd.storage.v2.tree import Directory, File, Node, TreeView

_NODES_PER_SLICE: Final = 500
_BYTES_PER_SLICE: Final = 1 << 18
_UNSLICED_SORT_MAX: Final = 2_000
_SCANNED_PER_SLICE: Final = 20_000
_SECOND: Final = 1_000_000_000
_NO_UTF8: Final = re.compile("[\udc80-\udcff]")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def encode_error(error: V2Error) -> bytes:
    """Encode an error body, removing the internal key prefix from paths."""
    number, message, _ = error.kind.value
    cause = error.cause.removeprefix(KEYS_PATH)
    encoded = f',"cause":{_text(cause)}' if cause else ""
    return f'{{"errorCode":{number},"message":{quote(message)}{encoded},"index":{error.index}}}\n'.encode()


def encode_event(event: Event) -> bytes:
    """Encode an event as one line of JSON."""
    before = "" if event.previous is None else f',"prevNode":{_info(event.previous)}'
    return f'{{"action":"{event.action}","node":{_info(event.node)}{before}}}\n'.encode()


class EncodedEvent:
    """An event's JSON, which all watchers share for as long as one of them is sending it."""

    __slots__ = ("__weakref__", "_event", "json")

    def __init__(self, event: Event) -> None:
        self._event = event  # keeps its ID from being reused
        self.json = encode_event(event)


class EncodedEvents:
    """Finds the encoding that another watcher is already sending."""

    def __init__(self) -> None:
        self._by_id: WeakValueDictionary[int, EncodedEvent] = WeakValueDictionary()

    def of(self, event: Event) -> EncodedEvent:
        return self._by_id.get(id(event)) or self._by_id.setdefault(id(event), EncodedEvent(event))


def encode_action(event: Event) -> bytes:
    """Encode only the event's action, for `noValueOnSuccess`."""
    return f'{{"action":"{event.action}"}}\n'.encode()


def _info(node: NodeInfo) -> str:
    value = "" if node.value is None else f',"value":{_text(node.value)}'
    kind = ',"dir":true' if node.is_dir else ""
    parts = (
        _key(node.key),
        value,
        kind,
        _expiry(node.expires, node.ttl_seconds),
        _indexes(node.modified, node.created),
    )
    return _joined(parts)


def _joined(parts: Iterable[str]) -> str:
    """Join members into a JSON object. Each non-empty part must start with a comma."""
    return f"{{{''.join(parts)[1:]}}}"


def _key(path: bytes) -> str:
    key = path.removeprefix(KEYS_PATH)
    return f',"key":{_text(key)}' if key else ""


def _text(value: bytes) -> str:
    """Quote a JSON string as Go does, replacing each invalid UTF-8 byte with an escaped U+FFFD."""
    if value.isascii():
        return quote(value.decode())
    return _NO_UTF8.sub(r"\\ufffd", quote(value.decode("utf-8", "surrogateescape")))


def _indexes(modified: int, created: int) -> str:
    return f',"modifiedIndex":{modified},"createdIndex":{created}' if modified else ""


def _expiry(expires: int, left: int) -> str:
    if not expires:
        return ""
    seconds, nanoseconds = divmod(expires, _SECOND)
    fraction = f".{nanoseconds:09}".rstrip("0") if nanoseconds else ""
    time = (_EPOCH + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%S")
    return f',"expiration":"{time}{fraction}Z"' + (f',"ttl":{left}' if left else "")


class _Level:
    """A directory being encoded, with its remaining child names and closing text."""

    __slots__ = ("directory", "end", "names", "path", "separator")

    def __init__(self, directory: Directory, path: bytes, names: Iterable[bytes], end: str) -> None:
        self.directory = directory
        self.path = path
        self.names = iter(names)
        self.end = end
        self.separator = ""


class NodeEncoder:
    """Encodes a GET response. It avoids recursion because directories can be deeply nested."""

    def __init__(self, view: TreeView, *, now: int, recursive: bool, in_order: bool) -> None:
        self._view = view
        self._now = now
        self._recursive = recursive
        self._in_order = in_order
        self._levels: list[_Level] = []
        self._parts: list[str] = []

    def encode(self, node: Node, path: bytes) -> Iterator[bytes]:
        """Yield the JSON in chunks, which may be empty."""
        self._parts.append('{"action":"get","node":')
        if isinstance(node, Directory):
            yield from self._open(node, path)
        else:
            self._parts.append(self._file(path, node))
        count = size = 0
        while self._levels:
            level = self._levels[-1]
            name = next(level.names, None)
            if name is None:
                self._parts.append(level.end)
                self._levels.pop()
                continue
            child = self._view.child(level.directory, name)
            assert child is not None, "children added after the view was opened are filtered out"
            self._parts.append(level.separator)
            level.separator = ","
            at = b"%b/%b" % (level.path, name)
            if not isinstance(child, Directory):
                self._parts.append(self._file(at, File(*child)))
            elif self._recursive:
                yield from self._open(child, at)
            else:
                self._parts.append(_joined((*self._head(child, at), _indexes(child.created, child.created))))
            count, size = count + 1, size + len(self._parts[-1])
            if count >= _NODES_PER_SLICE or size >= _BYTES_PER_SLICE:
                yield self._take()
                count = size = 0
        self._parts.append("}\n")
        yield self._take()

    def _take(self) -> bytes:
        text = "".join(self._parts)
        self._parts.clear()
        return text.encode()

    def _open(self, directory: Directory, path: bytes) -> Iterator[bytes]:
        """Collect a directory's visible children and write its opening JSON."""
        names: list[bytes] = []
        everything = self._view.names(directory)
        for start in range(0, len(everything), _SCANNED_PER_SLICE):
            if start:
                yield b""
            part = everything[start : start + _SCANNED_PER_SLICE]
            names += [one for one in part if one[:1] != b"_" and self._view.child(directory, one) is not None]
        if self._in_order and len(names) <= _UNSLICED_SORT_MAX:
            names.sort()
        elif self._in_order:
            starts = range(0, len(names), _UNSLICED_SORT_MAX)
            runs = (names[start : start + _UNSLICED_SORT_MAX] for start in starts)
            slices = sort_runs(runs, len(names), key=bytes, descending=False)
            while True:
                try:
                    next(slices)
                except StopIteration as end:
                    names = end.value
                    break
                yield b""
        indexes = _indexes(directory.created, directory.created)
        if names:
            self._parts.append("{" + "".join((*self._head(directory, path), ',"nodes":['))[1:])
            self._levels.append(_Level(directory, path, names, f"]{indexes}}}"))
        else:
            self._parts.append(_joined((*self._head(directory, path), indexes)))

    def _head(self, directory: Directory, path: bytes) -> tuple[str, ...]:
        expires = self._view.expires(directory)
        return _key(path), ',"dir":true', _expiry(expires, ttl_seconds(expires, self._now))

    def _file(self, path: bytes, file: File) -> str:
        left = ttl_seconds(file.expires, self._now)
        return _info(NodeInfo(path, False, file.value, file.expires, left, file.modified, file.created))
