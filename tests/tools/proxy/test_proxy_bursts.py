"""The proxy fans out responses that arrive together in bursts, and its clients cannot tell."""

from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from tests.tools.proxy.rig import drain
from trioetcd.api import messages as m
from trioetcd.frontend.stream_encoding import protobuf, protobuf_burst
from trioetcd.node.calls import ANYONE
from trioetcd.node.methods import BurstMessage
from trioetcd.tools.proxy.watches import Watches


class MemberStream:
    """Accepts every watch at revision 1."""

    last_size = 50

    def __init__(self):
        self.created = []
        self._responses, received = trio.open_memory_channel(1000)
        self.receive = received.receive

    @property
    def has_buffered(self):
        return bool(self._responses.statistics().current_buffer_used)

    def send(self, request):
        if request.create_request is not None:
            self._responses.send_nowait(m.WatchResponse(m.ResponseHeader(7, 8, 1), len(self.created), created=True))
            self.created.append(request.create_request)

    async def respond(self, *responses):
        for response in responses:
            self._responses.send_nowait(response)
        await wait_all_tasks_blocked()


@asynccontextmanager
async def watching(nursery, requests):
    stream = MemberStream()

    @asynccontextmanager
    async def open_watch(*_):
        yield stream

    member = SimpleNamespace(urls=["m"], random=Random(0), namespace=None, open_watch=open_watch, observe=id)
    async with Watches(upstream=member, nursery=nursery, fragment_bytes_max=20_000).open(ANYONE) as session:
        for request in requests:
            session.handle(m.WatchRequest(create_request=request))
        await drain(session)
        yield stream, session


def update(revision, watch_id=0, sizes=(1,)):
    """A size of 0 stands for a deletion."""
    events = [m.Event(kv=m.KeyValue(b"k", size, revision, 1, bytes(size)), prev_kv=m.KeyValue(b"k")) for size in sizes]
    return m.WatchResponse(m.ResponseHeader(7, 8, revision, revision // 30), watch_id, events=events)


def encoded(messages):
    return [
        data for one in messages for data in (protobuf_burst(one) if isinstance(one, BurstMessage) else [protobuf(one)])
    ]


@pytest.mark.parametrize("seed", range(5))
async def test_bursts_have_the_same_responses_in_fewer_steps(autojump_clock, nursery, seed):
    random = Random(seed)
    requests = [m.WatchCreateRequest(key=key, fragment=True) for key in (b"a", b"b")] + [
        m.WatchCreateRequest(
            key=random.choice([b"a", b"b"]),
            start_revision=random.choice([0, 20]),
            filters=random.sample([*m.FilterType], random.randint(0, 1)),
            prev_kv=random.random() < 0.5,
        )
        for _ in range(6)
    ]
    responses = [
        update(
            revision, watch_id, random.choices([0, 1, 300], k=random.randint(1, 3)) if revision % 25 else [15_000] * 2
        )
        for revision in range(2, 60)
        for watch_id in range(random.randint(1, 2))
    ]
    async with watching(nursery, requests) as (stream, session):
        for response in responses:
            await stream.respond(response)
        separate = await drain(session)
    async with watching(nursery, requests) as (stream, session):
        await stream.respond(*responses)
        together = await drain(session)
    assert encoded(together) == encoded(separate)
    assert len(together) < len(separate) / 4


async def test_a_full_stream_resumes_at_the_first_update_that_it_missed(autojump_clock, nursery, monkeypatch):
    async with watching(nursery, [m.WatchCreateRequest(key=b"a")]) as (stream, session):
        monkeypatch.setattr("trioetcd.tools.proxy.watches._QUEUED_BYTES_MAX", 1000)
        await stream.respond(update(2), update(3))
        await stream.respond(update(5), update(6))
        assert len(encoded(await drain(session))) == 2
        assert stream.created[1].start_revision == 5
