"""A state machine with watch streams, driven by hand."""

from tests.storage.applying import do
from trioetcd.api import messages as m
from trioetcd.storage.engine.memory import MemoryEngine
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.mvcc.records import decode_record
from trioetcd.storage.mvcc.watch_burst import Burst
from trioetcd.storage.mvcc.watch_stream import WatchDelivery, WatchStream


class World:
    """A state machine and the history of its changes."""

    def __init__(self) -> None:
        self.machine = StateMachine.open(engine=MemoryEngine())
        self.hub = self.machine.watch_hub
        self.history: list[m.Event] = []

    def do(self, *ops: object) -> tuple[object, ...]:
        """Apply requests as one entry, and record their changes."""
        before = self.machine.store.revision
        results = do(self.machine, *ops)
        self._remember(before)
        return results

    def _remember(self, before: int) -> None:
        store = self.machine.store
        for _, raw in list(store.records(before + 1, store.revision)):
            kv = decode_record(raw)
            kind = m.EventType.PUT if kv.create_revision else m.EventType.DELETE
            created = kv.create_revision == kv.mod_revision
            prev = None if created else store.get_at(kv.key, kv.mod_revision - 1)
            self.history.append(m.Event(kind, kv, prev))

    def stream(self, **limits: int) -> WatchStream:
        return WatchStream(self.hub, lambda: None, **limits)

    def compact(self, revision: int) -> None:
        self.do(m.CompactionRequest(revision=revision))
        while self.machine.store.compaction.run_slice(3):
            pass


def put(key: bytes, value: bytes = b"v", **more: object) -> m.PutRequest:
    return m.PutRequest(key=key, value=value, **more)  # type: ignore[arg-type]  # the fields of the request


def delete(key: bytes, range_end: bytes = b"") -> m.DeleteRangeRequest:
    return m.DeleteRangeRequest(key=key, range_end=range_end)


def responses_in(taken: WatchDelivery | Burst) -> list[WatchDelivery]:
    return [*taken.deliveries()] if isinstance(taken, Burst) else [taken]


def drain(stream: WatchStream) -> list[WatchDelivery]:
    return [delivery for taken in iter(stream.take, None) for delivery in responses_in(taken)]


def watch(**fields: object) -> m.WatchCreateRequest:
    return m.WatchCreateRequest(**fields)  # type: ignore[arg-type]  # the fields of the request
