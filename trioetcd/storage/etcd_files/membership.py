"""Reads the cluster membership from an etcd data directory."""

from __future__ import annotations

import json

from trioetcd.api.proto_codec import ProtoError, decode
from trioetcd.storage.etcd_files.raft_log import read_log
from trioetcd.storage.etcd_files.raft_messages import CONF_CHANGE, REMOVE_NODE, RaftConfChange
from trioetcd.storage.etcd_files.source import Source
from trioetcd.storage.etcd_files.state import StateDamage, position
from trioetcd.storage.members import Member


def never_had_leader(source: Source) -> bool:
    """True if no election has happened, as after `etcdutl snapshot restore`. The first election is in term 2."""
    return source.log.term == 1


def members_of(source: Source) -> list[Member]:
    """Return the members, sorted by ID. Raises `StateDamage`.

    A member whose removal appears only in the WAL is still listed, because the removal may not be committed.
    """
    assert source.wal_directory is not None, "a snapshot has no members"
    if never_had_leader(source):  # after a restore by etcd 3.4, the database still lists the old cluster
        records, entries = [], read_log(source.wal_directory, 0).entries
    else:
        records = [raw for _, raw in source.database.items(b"members")]
        applied = position(source.database).index
        entries = [entry for entry in source.log.entries if entry.Index > applied]
    try:
        changes = [decode(RaftConfChange, entry.Data) for entry in entries if entry.Type == CONF_CHANGE]
        records += [change.context for change in changes if change.type != REMOVE_NODE]
        members = {
            one["id"]: Member(one["id"], one.get("name", ""), tuple(one["peerURLs"]))
            for one in map(json.loads, records)
            if not one.get("isPromote")
        }
    except (ProtoError, ValueError, LookupError, TypeError) as error:
        raise StateDamage(f"etcd's member list cannot be read: {error!r}") from error
    return sorted(members.values())
