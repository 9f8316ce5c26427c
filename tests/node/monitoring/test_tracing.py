"""Streams join their client's trace, and spans are never dropped silently."""

from pathlib import Path
from random import Random

import pytest
import trio
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span
from trio.testing import MockClock
from trio_websocket import wrap_client_stream

from tests.node.monitoring.outputs import Log
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.services import RPCS
from trioetcd.config.tracing import TracingConfig
from trioetcd.net import http2, http11
from trioetcd.node.calls import CallContext
from trioetcd.node.monitoring.calls import EndedCall
from trioetcd.node.monitoring.collector import Collector
from trioetcd.node.monitoring.traces import SPANS_MAX, Tracer
from trioetcd.production.tcp import TcpDialer
from trioetcd.testing.cluster import MemoryCluster

TRACEPARENT = (b"traceparent", f"00-{'ab' * 16}-{'cd' * 8}-01".encode())
PUT = EndedCall(next(rpc for rpc in RPCS if rpc.name == "Put"), m.PutRequest(), CallContext(), "", 0.0, Code.OK, None)


@pytest.fixture
def batches(monkeypatch: pytest.MonkeyPatch) -> list[list[Span]]:
    """The requests received by a collector that takes 20 ms for each."""
    received = []

    async def send(_: Collector, request: bytes) -> None:
        await trio.sleep(0.02)
        received.append(list(ExportTraceServiceRequest.FromString(request).resource_spans[0].scope_spans[0].spans))

    monkeypatch.setattr(Collector, "_send", send)
    return received


async def over_grpc(stream: trio.abc.Stream) -> None:
    connection = http2.ClientConnection()
    fields = {
        b":method": b"POST",
        b":scheme": b"http",
        b":authority": b"m0",
        b":path": b"/etcdserverpb.Lease/LeaseKeepAlive",
        b"content-type": b"application/grpc",
    }
    call = connection.open(http2.encode_block([*fields.items(), TRACEPARENT]), bytes(5), ends=True, is_fully_read=True)
    while not call.is_closed:
        await stream.send_all(connection.take_output())
        connection.receive(bytes(await stream.receive_some()))


async def over_json(stream: trio.abc.Stream) -> None:
    await http11.ClientConnection(stream, host="m0").request("POST", "/v3/lease/keepalive", [TRACEPARENT], b"{}\n{}")


async def over_json_once(stream: trio.abc.Stream) -> None:
    await http11.ClientConnection(stream, host="m0").request("POST", "/v3/lease/keepalive", [TRACEPARENT], b"{}")


async def over_websocket(stream: trio.abc.Stream) -> None:
    async with trio.open_nursery() as nursery:
        socket = await wrap_client_stream(nursery, stream, "m0", "/v3/lease/keepalive", extra_headers=[TRACEPARENT])
        await socket.send_message("{}")
        await socket.get_message()
        await socket.aclose()


@pytest.mark.parametrize("keep_alive", [over_grpc, over_json, over_json_once, over_websocket])
async def test_the_span_of_a_streaming_call_is_a_child_of_the_client_span(
    autojump_clock: MockClock, batches: list[list[Span]], keep_alive
) -> None:
    async with MemoryCluster(1, tracing=TracingConfig("127.0.0.1:1", "etcd", "", samples_per_million=0)) as cluster:
        async with await cluster.network.host("client").dial(cluster.members[0].client_url) as stream:
            await keep_alive(stream)
        await trio.sleep(6)
    assert [(span.name, span.trace_id, span.parent_span_id) for batch in batches for span in batch] == [
        ("etcdserverpb.Lease/LeaseKeepAlive", b"\xab" * 16, b"\xcd" * 8)
    ]


async def record(bursts: list[int], log: Log) -> None:
    config = TracingConfig("127.0.0.1:1", "etcd", "", samples_per_million=1_000_000)
    tracer = Tracer(config=config, random=Random(1), wall_seconds=lambda: 100.0)
    async with trio.open_nursery() as nursery:
        await nursery.start(Collector(tracer=tracer, address=config.address, dialer=TcpDialer(), log=log.logger).run)
        for burst in bursts:
            for _ in range(burst):
                tracer.observe(PUT)
            await trio.sleep(0.01)
        await trio.sleep(6)
        nursery.cancel_scope.cancel()


async def test_a_healthy_collector_receives_every_span_in_batches(
    autojump_clock: MockClock, batches: list[list[Span]], tmp_path: Path
) -> None:
    log = Log(tmp_path / "log")
    await record([50] * 400, log)
    assert sum(map(len, batches)) == 20_000 > SPANS_MAX
    assert len(batches) < 50
    assert log.path.read_text() == ""


async def test_dropped_spans_are_logged(autojump_clock: MockClock, batches: list[list[Span]], tmp_path: Path) -> None:
    log = Log(tmp_path / "log")
    await record([SPANS_MAX + 3], log)
    assert sum(map(len, batches)) == SPANS_MAX
    assert [event["dropped"] for event in log.take("dropped trace spans")] == [3]
