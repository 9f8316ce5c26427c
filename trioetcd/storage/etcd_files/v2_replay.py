"""Replays etcd's WAL on its v2 store.

A write with `prevIndex` succeeds only if the store's index advances exactly as it did in etcd. etcd also keeps its
members in that store, so each membership change that it accepted must be repeated here:

    /0/members/ID/raftAttributes    peer URLs and role, as JSON; written by configuration changes
    /0/members/ID/attributes        name and client URLs; written by a PUT
    /0/removed_members/ID           empty
"""

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from trioetcd.api.proto_codec import decode
from trioetcd.storage.etcd_files.raft_messages import CONF_CHANGE, REMOVE_NODE, UPDATE_NODE, RaftConfChange, RaftEntry
from trioetcd.storage.etcd_files.v2_store import V2Snapshot, restore_v2, v2_request
from trioetcd.storage.v2.errors import V2Error
from trioetcd.storage.v2.request import V2Request
from trioetcd.storage.v2.store import V2Store
from trioetcd.storage.v2.tree import Directory, File

_MEMBERS: Final = b"/0/members"
_ATTRIBUTES: Final = re.compile(rb"/0/members/([0-9a-f]+)/attributes")


def replay_v2(store: V2Store, snapshot: V2Snapshot, entries: Sequence[RaftEntry], *, is_before_3_5: bool) -> None:
    """Load the snapshot into an empty store, and apply the entries that follow it.

    etcd logs the update of a directory's TTL, and accepts it only before 3.5. It replays these entries at every start,
    so their outcome is that of the release that last ran, which need not be the one that wrote them.
    """
    restore_v2(store, snapshot)
    entries = [entry for entry in entries if entry.Index > snapshot.index]
    requests = [v2_request(entry.Data) for entry in entries]
    if not any(requests):  # as in every WAL of etcd 3.6 and later
        return
    if entries[0].Index == 1:
        store.index = 0  # a new store skips the indexes that these entries take
    for entry, request in zip(entries, requests, strict=True):
        if entry.Type == CONF_CHANGE:
            for write in _writes_of(decode(RaftConfChange, entry.Data), _members(store)):
                store.apply(write)
        elif request is not None:
            _apply(store, request, updates_directories=is_before_3_5)


def _apply(store: V2Store, request: V2Request, *, updates_directories: bool) -> None:
    if request.method == "SYNC":
        while store.is_due(request.time):  # etcd expires any number of nodes in one request
            store.apply(request)
    elif request.method in ("PUT", "POST", "DELETE"):  # etcd also logs quorum reads
        published = _ATTRIBUTES.fullmatch(request.path)
        if published is None or published[1] in _members(store):
            store.apply(request, updates_directories=updates_directories)


def _members(store: V2Store) -> dict[bytes, dict[str, Any]]:
    """Return each member's Raft attributes by its hexadecimal ID."""
    try:
        directory = store.find(_MEMBERS)
    except V2Error:  # before the first configuration change
        return {}
    names = directory.children if isinstance(directory, Directory) else ()
    files = {name: store.find(b"%b/%b/raftAttributes" % (_MEMBERS, name)) for name in names}
    return {name: json.loads(file.value) for name, file in files.items() if isinstance(file, File)}


def _writes_of(change: RaftConfChange, members: dict[bytes, dict[str, Any]]) -> Iterator[V2Request]:
    """Yield etcd's writes for a configuration change. There are none if etcd 3.4 and 3.5 reject it."""
    name = b"%x" % change.node_id
    path, member = b"%b/%b" % (_MEMBERS, name), members.pop(name, None)
    if change.type == REMOVE_NODE:
        if member is not None:
            yield V2Request("DELETE", path, recursive=True)
            yield V2Request("PUT", b"/0/removed_members/" + name)
        return
    context = json.loads(change.context)
    urls, is_learner = context.get("peerURLs") or [], context.get("isLearner", False)
    are_urls_free = not any(url in urls for other in members.values() for url in other["peerURLs"])
    if change.type == UPDATE_NODE:
        is_accepted = member is not None and are_urls_free
    elif context.get("isPromote"):
        is_accepted = member is not None and member.get("isLearner", False)
        urls = [] if member is None else member["peerURLs"]
    else:
        is_second_learner = is_learner and any(other.get("isLearner") for other in members.values())
        is_accepted = member is None and are_urls_free and not is_second_learner
    if is_accepted:
        yield V2Request(
            "PUT", path + b"/raftAttributes", json.dumps({"peerURLs": urls, "isLearner": is_learner}).encode()
        )
