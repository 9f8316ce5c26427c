"""Stream responses match the regular encoding in every format, and each event is encoded only once."""

from collections import deque
from typing import Any

import pytest
import trio
import trio.testing

from tests.frontend.fakes import HEADER, FakeMember, put_event
from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, Code
from trioetcd.api.services import RPCS
from trioetcd.frontend.pump import StreamRpc
from trioetcd.frontend.stream_encoding import ProtobufParts, is_large, json_line, json_parts, protobuf
from trioetcd.node.calls import ANYONE
from trioetcd.node.methods import WatchMessage
from trioetcd.storage.mvcc.watch_delivery import SharedEvent, WatchDelivery

KEEP_ALIVE = next(rpc for rpc in RPCS if rpc.name == "LeaseKeepAlive")


@pytest.mark.parametrize("prev_kv", [False, True])
def test_a_watch_event_caches_its_json_and_protobuf_encodings(prev_kv: bool) -> None:
    event = put_event(b"a", b"1" * 200, m.KeyValue(key=b"a", value=b"0"))
    for delivery in (
        WatchDelivery(7, 3, events=(event,), prev_kv=prev_kv),
        WatchDelivery(8, 3, events=(event, event), prev_kv=prev_kv, fragment=True),
        WatchDelivery(9, 3, canceled=True, compact_revision=2, cancel_reason="gone"),
    ):
        message = WatchMessage(HEADER, delivery)
        whole = delivery.response(HEADER)
        assert protobuf(message) == proto_codec.encode(whole)
        assert json_line(message) == json_codec.encode_stream_result(json_codec.encode(whole))
    encodings = (event.json, event.json_with_prev, event.protobuf, event.protobuf_with_prev)
    assert [one is not None for one in encodings] == [not prev_kv, prev_kv] * 2


class MessageWire:
    """A wire that passes messages through unencoded. Its client stays connected until `gone`."""

    def __init__(self, *requests: object) -> None:
        self.requests = deque(requests)
        self.gone = trio.Event()
        self.told: list[Any] = []

    async def next_request(self) -> Any | None:
        request = self.requests.popleft() if self.requests else None
        if isinstance(request, ApiError):
            raise request
        return request

    async def wait_disconnect(self) -> None:
        await self.gone.wait()

    async def send(self, answer: object) -> None:
        self.told.append(answer)

    def send_nowait(self, _: object) -> bool:
        return False

    async def refuse(self, error: ApiError) -> None:
        self.told.append(("refused", error.message))

    async def fail(self, error: ApiError) -> None:
        self.told.append(("failed", error.message))

    async def finish(self) -> None:
        self.told.append("finished")


async def test_a_streaming_rpc_sends_responses_and_errors_over_a_fake_transport(member: FakeMember) -> None:
    calls = member.rpc_calls(KEEP_ALIVE)
    stream_rpc = StreamRpc(rpc=KEEP_ALIVE, services=member.services, calls=calls)
    one, bad = m.LeaseKeepAliveRequest(ID=1), m.LeaseKeepAliveRequest(ID=-1)
    wire = MessageWire(one, one)
    assert await stream_rpc.serve(wire, ANYONE)
    assert wire.told == [m.LeaseKeepAliveResponse(header=HEADER, ID=1, TTL=5)] * 2 + ["finished"]
    wire = MessageWire(one, bad)
    assert await stream_rpc.serve(wire, ANYONE)
    assert wire.told[1:] == [("failed", "etcdserver: no leader")]
    wire = MessageWire(ApiError(Code.INTERNAL, "no message"))
    assert await stream_rpc.serve(wire, ANYONE)
    assert wire.told == [("refused", "no message")]
    assert calls.handled_counts[Code.OK] == 1
    assert calls.started_count == 3


@pytest.mark.parametrize("prev_kv", [False, True])
async def test_a_large_watch_response_is_encoded_in_slices_to_the_same_bytes(prev_kv: bool) -> None:
    events = tuple(SharedEvent(m.KeyValue(b"%d" % number, 0, 5), m.KeyValue(b"old")) for number in range(2500))
    message = WatchMessage(m.ResponseHeader(revision=5), WatchDelivery(1, 5, events=events, prev_kv=prev_kv))
    assert is_large(message)
    for encode, whole in (
        (json_parts, json_line(message).removesuffix(b"\n")),
        (ProtobufParts().of, protobuf(message)),
    ):
        with trio.testing.assert_checkpoints():
            size, parts = await encode(message)
        assert (size, b"".join(parts)) == (len(whole), whole)
    assert json_line(message).count(b'"mod_revision":"5"') == 2500


async def test_watchers_of_the_same_large_batch_repeat_no_work_per_event() -> None:
    events = [SharedEvent(m.KeyValue(b"%d" % number, value=bytes(100)), m.KeyValue(b"old")) for number in range(500)]
    encoder = ProtobufParts()
    for watch_id, (count, prev_kv) in enumerate([(500, False), (500, False), (500, True), (499, True), (499, True)]):
        message = WatchMessage(HEADER, WatchDelivery(watch_id, 5, events=tuple(events[:count]), prev_kv=prev_kv))
        whole = protobuf(message)
        for event in events:
            event.protobuf = event.protobuf_with_prev = None
        size, parts = await encoder.of(message)
        assert (size, b"".join(parts)) == (len(whole), whole)
        assert bool(events[0].protobuf or events[0].protobuf_with_prev) == (watch_id in (0, 2, 3))
