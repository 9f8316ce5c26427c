"""Imports the v2 store of etcd 3.5 and earlier.

etcd keeps the v2 store in `.snap` files rather than in its database. The WAL must therefore be replayed from the latest
`.snap` file, which is usually older than the database.
"""

import json
import re
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

import google_crc32c

from trioetcd.api.proto_codec import ProtoError, decode
from trioetcd.storage.etcd_files.raft_messages import RaftConfState, RaftSnapshot, SnapshotFile
from trioetcd.storage.v2.events import Event, NodeInfo
from trioetcd.storage.v2.request import KEYS_PATH, V2Request
from trioetcd.storage.v2.store import V2Store
from trioetcd.storage.v2.tree import Directory

_REQUEST: Final = re.compile(rb"\x08[\x80-\xff]*[\x00-\x7f]\x12[\x03-\x06](PUT|POST|DELETE|SYNC|Q?GET)\x1a")
"""Matches the start of a v2 request. All other requests in the WAL are wrapped in an `InternalRaftRequest`."""

_TIME: Final = re.compile(r"([^.Z+]{19})(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)")
_NEVER: Final = "0001-01-01T00:00:00Z"
_SECOND: Final = 1_000_000_000


class V2Snapshot(NamedTuple):
    """etcd's v2 store at a log index, as parsed JSON. It is empty at index 0 and in newer etcd releases."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which has no use here
    state: dict[str, Any]
    term: int = 0
    conf_state: RaftConfState | None = None


def newest_snapshot(directory: Path) -> V2Snapshot:
    """Return the newest intact snapshot, or an empty one."""
    return next(intact_snapshots(directory), V2Snapshot(0, {}))


def intact_snapshots(directory: Path) -> Iterator[V2Snapshot]:
    """Yield the snapshots, newest first, skipping damaged files as etcd does."""
    for path in sorted((path for path in directory.iterdir() if path.suffix == ".snap"), reverse=True):
        try:
            file = decode(SnapshotFile, path.read_bytes())
            snapshot = decode(RaftSnapshot, file.data)
            if google_crc32c.value(file.data) == file.crc and (metadata := snapshot.metadata) is not None:
                yield V2Snapshot(metadata.index, json.loads(snapshot.data or b"{}"), metadata.term, metadata.conf_state)
        except ProtoError, ValueError:
            continue


def v2_request(data: bytes) -> V2Request | None:
    """Decode an entry's payload if it is a v2 request, and return None otherwise."""
    return decode(V2Request, data) if _REQUEST.match(data) else None


def restore_v2(store: V2Store, snapshot: V2Snapshot) -> None:
    """Load a snapshot into an empty store. Raises LookupError, TypeError or ValueError if it is malformed."""
    if "Root" not in snapshot.state:
        return
    left = [(store.tree.root, snapshot.state["Root"]["Children"])]
    while left:
        directory, children = left.pop()
        for name, node in children.items():
            expires = _nanoseconds(node["ExpireTime"])
            if node["Children"] is None:
                value = node["Value"].encode()
                store.tree.put_file(
                    directory, name.encode(), node["CreatedIndex"], node["ModifiedIndex"], expires, value
                )
                continue
            child = directory.children.get(name.encode())  # the namespace directories already exist
            if not isinstance(child, Directory):
                child = store.tree.add_directory(directory, name.encode(), node["CreatedIndex"], expires)
            left.append((child, node["Children"]))
    store.resume_from(_events(snapshot.state["WatcherHub"]["EventHistory"]["Queue"]))


def has_keys(store: V2Store) -> bool:
    """Return whether the v2 store contains any client keys."""
    keys = store.find(KEYS_PATH)
    return isinstance(keys, Directory) and bool(keys.children)


def _events(queue: dict[str, Any]) -> Iterator[Event]:
    """Yield the events in etcd's ring buffer, oldest first."""
    events, first = queue["Events"], queue["Front"]
    for place in range(first, first + queue["Size"]):
        event = events[place % len(events)]
        before = event.get("prevNode")
        yield Event(
            event["action"],
            _info(event["node"]),
            None if before is None else _info(before),
            event.get("refresh", False),
        )


def _info(node: dict[str, Any]) -> NodeInfo:
    value = node.get("value")
    return NodeInfo(
        node["key"].encode(),
        node.get("dir", False),
        None if value is None else value.encode(),
        _nanoseconds(node.get("expiration") or _NEVER),
        node.get("ttl", 0),
        node["modifiedIndex"],
        node["createdIndex"],
    )


def _nanoseconds(text: str) -> int:
    """Parse a Go JSON timestamp into Unix nanoseconds (0 if unset). `datetime` only keeps microseconds."""
    if text == _NEVER:
        return 0
    found = _TIME.fullmatch(text)
    if found is None:
        raise ValueError(f"{text!r} is not a valid timestamp")
    seconds, fraction, zone = found.groups()
    return int(datetime.fromisoformat(seconds + zone).timestamp()) * _SECOND + int((fraction or "0").ljust(9, "0"))
