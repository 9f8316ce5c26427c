"""Snapshot files as the starting point of a copy. These functions block, and raise the errors of `open_source`."""

from collections.abc import Generator
from io import BufferedIOBase
from pathlib import Path
from typing import NamedTuple

import msgpack

from trioetcd.api import messages as m
from trioetcd.api.proto_codec import decode
from trioetcd.api.standby import Roster
from trioetcd.storage.auth.records import decode_role, decode_user
from trioetcd.storage.changes import Auth, Changes, revision_of
from trioetcd.storage.engine.transfer import write_pairs
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.source import open_source
from trioetcd.storage.etcd_files.state import auth_pairs, engine_pairs, history_of, main_revision, roster_in
from trioetcd.storage.identity.history import History
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.schema import AUTH_CONFIG, AUTH_ROLE_PREFIX, AUTH_USER_PREFIX, LEASE_PREFIX
from trioetcd.storage.standby.resync import REPLACED


class Position(NamedTuple):
    """The progress of a copy: its last revision, that revision's checksum, and its auth revision and state."""

    revision: int
    checksum: int
    auth_version: tuple[int, bool]

    def after(self, changes: Changes) -> Position:
        revision, checksum, auth_version = self
        if changes.revisions:
            revision, checksum = changes.revisions[-1].number, changes.revisions[-1].checksum
        if changes.auth is not None:
            auth_version = max(auth_version, (changes.auth.revision, changes.auth.enabled))
        return Position(revision, checksum, auth_version)


def path_of(file: BufferedIOBase) -> Path:
    """Return a path for an open file. Temporary files have no name, so that a killed process leaves no data behind.

    Call this again for each reader. On macOS, all readers share the file's offset, which this resets.
    """
    file.seek(0)
    return Path(f"/dev/fd/{file.fileno()}")


def read_position(path: Path) -> Position:
    with open_source(path) as source:
        number = 1
        records: list[bytes] = []
        for key, record in source.database.items(b"key"):
            if main_revision(key) != number:
                number, records = main_revision(key), []
            records.append(record)
        checksum = revision_of(number, (decode(m.KeyValue, record) for record in records)).checksum
        # A compaction may have removed every record of the newest revisions.
        compacted = [main_revision(raw) for name, raw in source.database.items(b"meta") if name.endswith(b"CompactRev")]
        auth = _auth_of(source.database)
        return Position(max([number, *compacted]), checksum, (auth.revision, auth.enabled))


def read_history(path: Path) -> History:
    with open_source(path) as source:
        return history_of(source.database)


def read_members(path: Path) -> Roster | None:
    with open_source(path, check_hash=False) as source:
        return roster_in(source.database)


def read_stream(path: Path) -> Generator[bytes]:
    """Convert a snapshot to the engine stream of a resync. Leases lose their remaining TTLs, as in `make_standby`."""
    with open_source(path) as source:
        yield from write_pairs(
            (key, msgpack.packb((msgpack.unpackb(value)[0], 0)) if key.startswith(LEASE_PREFIX) else value)
            for key, value in engine_pairs(source.database)
            if key.startswith(REPLACED)
        )


def read_auth(path: Path) -> Auth:
    with open_source(path) as source:
        return _auth_of(source.database)


def _auth_of(database: BoltReader) -> Auth:
    pairs = dict(auth_pairs(database))
    enabled, revision = msgpack.unpackb(pairs[AUTH_CONFIG]) if AUTH_CONFIG in pairs else (False, 1)
    users = [decode_user(raw) for key, raw in pairs.items() if key.startswith(AUTH_USER_PREFIX)]
    roles = [decode_role(raw) for key, raw in pairs.items() if key.startswith(AUTH_ROLE_PREFIX)]
    return Auth(revision, enabled, users, roles)


def drop_unfollowed(machine: StateMachine) -> None:
    """Drop a snapshot's alarms and remaining lease TTLs. They are not replicated, so they would become stale."""
    for alarm in machine.alarms.get():
        machine.alarms.deactivate(alarm.memberID, alarm.alarm)
    machine.leases.clear_checkpoints()


def make_standby(machine: StateMachine, roster: Roster | None = None) -> None:
    """`roster` is the result of `read_members` for the snapshot."""
    drop_unfollowed(machine)
    machine.standby.activate(machine, machine.read_history(), roster)
