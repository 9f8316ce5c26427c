"""Builds the watch responses of a fake cluster."""

from trioetcd import client as etcd
from trioetcd.api import messages as m


def event(revision: int, *, key: bytes = b"k") -> m.Event:
    return m.Event(kv=m.KeyValue(key=key, mod_revision=revision))


def created(revision: int) -> m.WatchResponse:
    return m.WatchResponse(header=m.ResponseHeader(revision=revision), created=True)


def batch(*revisions: int) -> m.WatchResponse:
    return m.WatchResponse(header=m.ResponseHeader(revision=revisions[-1]), events=[event(r) for r in revisions])


async def revisions_of(watch: etcd.Watch, count: int) -> list[int]:
    seen = []
    for _ in range(count):
        told = await watch.__anext__()
        assert told.kv is not None
        seen.append(told.kv.mod_revision)
    return seen
