"""Messages that several services share."""

from enum import IntEnum

from trioetcd.api.schema import MaybeNone, bytes_, enum, enumeration, int64, message, nested, uint64


@enum("mvccpb.Event.EventType")
class EventType(IntEnum):
    """The kind of change: put or delete."""

    PUT = 0
    DELETE = 1


@message("mvccpb.KeyValue")
class KeyValue:
    """A key-value pair and its metadata.

    `create_revision` and `mod_revision` are the revisions at which the key was created and last modified. `version`
    starts at 1 and increases with each put. `lease` is the ID of the attached lease, or 0.
    """

    key: bytes = bytes_(1)
    create_revision: int = int64(2)
    mod_revision: int = int64(3)
    version: int = int64(4)
    value: bytes = bytes_(5)
    lease: int = int64(6)


@message("mvccpb.Event")
class Event:
    """A change to a watched key. `prev_kv` is only set if the watch requested it and a previous value is available."""

    type: int = enumeration(1, EventType)
    kv: KeyValue | MaybeNone = nested(2, lambda: KeyValue)
    prev_kv: KeyValue | None = nested(3, lambda: KeyValue)

    @property
    def is_delete(self) -> bool:
        """True if the key was deleted, either directly or because its lease expired or was revoked."""
        return self.type == EventType.DELETE

    @property
    def key(self) -> bytes:
        """The key that changed."""
        return b"" if self.kv is None else self.kv.key

    @property
    def value(self) -> bytes:
        """The new value, or empty bytes for a deletion."""
        return b"" if self.kv is None else self.kv.value


@message("etcdserverpb.ResponseHeader")
class ResponseHeader:
    """Identifies the responding cluster and member, with the store revision and Raft term of the response."""

    cluster_id: int = uint64(1)
    member_id: int = uint64(2)
    revision: int = int64(3)
    raft_term: int = uint64(4)
