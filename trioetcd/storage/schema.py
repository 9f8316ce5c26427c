"""The layout of the engine's keyspace.

    prefix  suffix                                 value
    r       revision: 8 bytes main, 4 bytes sub    a key's version, or its tombstone (mvcc/records.py)
              and tombstone mark (mvcc/revision.py)
    s                                              the position, in data from releases before 0.3.0
    m       one of the META names below            msgpack
    l       lease ID, 8 bytes                      msgpack: granted TTL, remaining TTL (leases.py)
    n       member ID, 8 bytes                     msgpack: the member (members.py)
    x       ID of a removed member, 8 bytes        nothing
    a       alarm type, 1 byte; member ID, 8       nothing
    u       u and the name of a user               msgpack: the user (auth/records.py)
            r and the name of a role               msgpack: the role (auth/records.py)
            c                                      msgpack: whether auth is on, the auth revision
    v       n and the number of a node, 8 bytes    msgpack: the node (v2/tree.py)
            e and the index of an event, 8 bytes   msgpack: the event (v2/events.py)
            s                                      msgpack: the v2 store's counters and checksum (v2/store.py)
            u                                      nothing; present once a directory was updated (v2/store.py)

Integers are big-endian so that keys sort numerically. IDs are unsigned; lease IDs are stored modulo 2**64.
"""

from struct import Struct
from typing import Final

REVISION_PREFIX: Final = b"r"
META_PREFIX: Final = b"m"
LEASE_PREFIX: Final = b"l"
MEMBER_PREFIX: Final = b"n"
REMOVED_MEMBER_PREFIX: Final = b"x"
ALARM_PREFIX: Final = b"a"
AUTH_USER_PREFIX: Final = b"uu"
AUTH_ROLE_PREFIX: Final = b"ur"
AUTH_CONFIG: Final = b"uc"
V2_PREFIX: Final = b"v"
V2_NODE_PREFIX: Final = V2_PREFIX + b"n"
V2_EVENT_PREFIX: Final = V2_PREFIX + b"e"
V2_STATE: Final = V2_PREFIX + b"s"
V2_DIRECTORY_UPDATED: Final = V2_PREFIX + b"u"

POSITION: Final = META_PREFIX + b"applied"
"""The index, term and configuration of the last applied entry, written with every batch.

Like the leases, it sorts before the revisions. LevelDB's first merge then separates it from the new revisions, whose
tables overlap nothing and move down the levels without being rewritten. A key after the revisions would stay in the
last table of every level, and overlap each new table there."""

FORMER_POSITION: Final = b"s"
"""The position's key before 0.3.0. A member reads both keys, and deletes this one with its next batch."""

META_QUOTA_CREDIT: Final = META_PREFIX + b"quota-credit"  # absent before 0.3.0; see node/space/quota.py
META_REVISION_TIMES: Final = META_PREFIX + b"revision-times"  # see node/compaction/revision_times.py
META_HISTORY_REACH: Final = META_PREFIX + b"history-reach"  # see node/compaction/reach.py
META_COMPACT_SCHEDULED: Final = META_PREFIX + b"compact-scheduled"  # in the batch of the compaction's entry
META_COMPACT_FINISHED: Final = META_PREFIX + b"compact-finished"  # with the last slice of removals; <= scheduled
META_CLUSTER_VERSION: Final = META_PREFIX + b"cluster-version"
META_DOWNGRADE: Final = META_PREFIX + b"downgrade"  # the target version; absent unless downgrading
META_STANDBY: Final = META_PREFIX + b"standby"  # a StandbyResponse in protobuf
META_STANDBY_CHUNKS: Final = META_PREFIX + b"standby-chunk/"  # followed by an 8-byte chunk number
META_STANDBY_SNAPSHOT: Final = META_PREFIX + b"standby-snapshot/"  # followed by an 8-byte chunk number
META_HISTORY: Final = META_PREFIX + b"history"  # absent before 0.5.0; see lineage.py
META_STANDBY_SOURCE: Final = META_PREFIX + b"standby-source"  # a StandbyResponse with the source's history
META_VACANCIES: Final = META_PREFIX + b"vacancies"  # see vacancies.py
META_TALLY: Final = META_PREFIX + b"tally"  # private to the engine; see engine/leveldb_tally.py
META_LEARNER_LIMIT: Final = META_PREFIX + b"learner-limit"
META_MEMBERS_CHANGED: Final = META_PREFIX + b"members-changed"  # index of the last configuration change

_ID: Final = Struct(">Q")
_ID_MASK: Final = 2**64 - 1


def id_key(prefix: bytes, number: int) -> bytes:
    """Return the engine key for a 64-bit ID. Negative lease IDs are converted to unsigned."""
    return prefix + _ID.pack(number & _ID_MASK)


def unsigned_id(prefix: bytes, key: bytes) -> int:
    """Return the unsigned ID from a key built by `id_key`."""
    return int(_ID.unpack_from(key, len(prefix))[0])


def prefix_end(prefix: bytes) -> bytes:
    """Return the exclusive upper bound for keys starting with `prefix`, which must not end in 0xff."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))
