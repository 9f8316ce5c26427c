"""Slow request warnings with their latency breakdown, and the audit log, on in-memory members."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import grpc
import pytest
import trio
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from trio.testing import MockClock

from tests.node.monitoring.outputs import Log
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.services import RPCS
from trioetcd.client import EtcdError
from trioetcd.config.tracing import TracingConfig
from trioetcd.log import null_logger
from trioetcd.net.http11 import ClientConnection
from trioetcd.node.calls import CallContext
from trioetcd.node.diagnostics.slow_work import SlowWork
from trioetcd.node.diagnostics.subjects import subject_of
from trioetcd.node.monitoring.calls import CallMonitor, EndedCall
from trioetcd.node.monitoring.collector import Collector
from trioetcd.node.monitoring.traces import SPANS_MAX, Tracer
from trioetcd.production.tcp import TcpDialer
from trioetcd.testing.cluster import MemoryCluster


@pytest.fixture
def log(tmp_path: Path) -> Log:
    return Log(tmp_path / "log")


async def test_a_slow_write_is_logged_with_its_caller_and_latency_breakdown(
    autojump_clock: MockClock, log: Log
) -> None:
    async with MemoryCluster(1, disk_seconds=0.05, log=log.logger) as cluster:
        (member,) = cluster.members
        await member.client.put("quick", "x")
        assert log.take("slow request") == []
        member.disk_seconds = 2.0
        await member.client.put("config/slow", "secret")
        (event,) = log.take("slow request")
        assert event["method"] == "/etcdserverpb.KV/Put"
        assert event["request"] == {"key": "config/slow", "value_bytes": 6}
        assert {"remote", "user"} <= event.keys()
        assert float(str(event["took"]).rstrip("s")) >= 2
        assert float(str(event["spent"]["log_sync"]).rstrip("s")) >= 2  # type: ignore[index]


async def test_a_request_waiting_for_a_quorum_is_logged_as_slow(autojump_clock: MockClock, log: Log) -> None:
    async with MemoryCluster(3, log=log.logger) as cluster:
        leader = await cluster.wait_leader()
        await leader.client.put("key", "x")
        log.take("slow request")
        cluster.isolate(leader)
        with pytest.raises(EtcdError), trio.fail_after(20):
            await leader.client.call(m.PutRequest(key=b"lost"))
        assert [event["request"] for event in log.take("slow request")] == [{"key": "lost", "value_bytes": 0}]
        await trio.sleep(3)  # it now has no leader, so it proposes nothing
        with pytest.raises(EtcdError), trio.fail_after(20):
            await leader.client.call(m.PutRequest(key=b"waits"))
        assert [event["request"] for event in log.take("slow request")] == [{"key": "waits", "value_bytes": 0}]


async def test_the_audit_log_has_users_and_actions_but_no_secrets(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, bcrypt_cost=4, audit_log=Path("audit")) as cluster:
        client = cluster.members[0].client
        await client.put("a/key", "hidden")
        await client.get("a/key")
        await client.call(m.AuthUserAddRequest(name="root", password="hidden"))
        await client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
        await client.call(m.AuthEnableRequest())
        with pytest.raises(EtcdError):
            await client.call(m.AuthenticateRequest(name="root", password="wrong"))
        with pytest.raises(EtcdError):
            await client.delete("a/key")
        lines = [json.loads(line) for line in cluster.members[0].audit]
    assert [(line["method"].rpartition("/")[2], line["code"], line["request"]) for line in lines] == [
        ("Put", "OK", {"key": "a/key", "value_bytes": 6}),
        ("UserAdd", "OK", {"name": "root"}),
        ("UserGrantRole", "OK", {"user": "root", "role": "root"}),
        ("AuthEnable", "OK", {}),
        ("Authenticate", "InvalidArgument", {"name": "root"}),
        ("DeleteRange", "InvalidArgument", {"key": "a/key"}),
    ]
    assert "hidden" not in json.dumps(lines)
    assert "wrong" not in json.dumps(lines)


async def test_streams_are_audited_on_close_and_never_logged_as_slow(autojump_clock: MockClock, log: Log) -> None:
    async with MemoryCluster(1, log=log.logger, audit_log=Path("audit")) as cluster:
        (member,) = cluster.members
        async with member.client.watch("a"):
            await trio.sleep(10)
        async with member.client.snapshot() as pieces:
            async for _ in pieces:
                assert member.audit == []
        await trio.sleep(1)
        (line,) = map(json.loads, member.audit)
        assert (line["method"], line["code"]) == ("/etcdserverpb.Maintenance/Snapshot", "OK")
        assert log.take("slow request") == []


async def test_the_audit_log_records_v2_requests(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, enable_v2=True, audit_log=Path("audit")) as cluster:
        (member,) = cluster.members
        connection = ClientConnection(await cluster.network.host("client").dial(member.client_url), host="m0")
        fields = [
            (b"Content-Type", b"application/x-www-form-urlencoded"),
            (b"Authorization", b"Basic YW5uOmhpZGRlbg=="),
        ]
        await connection.request("PUT", "/v2/keys/a", fields, b"value=hidden")
        await connection.request("GET", "/v2/keys/a")
        await connection.request("DELETE", "/v2/keys/b")
        await connection.aclose()
        lines = [json.loads(line) for line in member.audit]
    assert [(line["method"], line["user"], line["request"], line["code"]) for line in lines] == [
        ("PUT /v2", "", {"path": "/v2/keys/a"}, "201"),
        ("DELETE /v2", "", {"path": "/v2/keys/b"}, "404"),
    ]
    assert "hidden" not in json.dumps(lines)


def test_rpcs_are_not_instrumented_when_logging_and_tracing_are_off() -> None:
    work = SlowWork(clock=lambda: 0.0, log=None, apply_seconds=0.1)  # type: ignore[arg-type] # nothing is logged
    monitor = CallMonitor(clock=lambda: 0.0, log=None, slow_seconds=0.3, work=work, user_of=lambda _: "")  # type: ignore[arg-type]
    assert not any(map(monitor.observes, RPCS))


def test_a_transaction_is_logged_with_its_keys() -> None:
    put = m.RequestOp(request_put=m.PutRequest(key=b"a", value=b"secret"))
    read = m.RequestOp(request_range=m.RangeRequest(key=b"b"))
    txn = m.TxnRequest(compare=[m.Compare(key=b"c")], success=[put], failure=[read])
    assert subject_of(txn) == {
        "compare": [b"c"],
        "success": [{"put": {"key": b"a", "value_bytes": 6}}],
        "failure": [{"range": {"key": b"b"}}],
    }


async def test_an_otlp_collector_receives_the_spans_of_sampled_calls() -> None:
    """The collector is a grpcio server."""
    received: list[bytes] = []

    class Export(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler | None:
            if details.method != "/opentelemetry.proto.collector.trace.v1.TraceService/Export":
                return None
            return grpc.unary_unary_rpc_method_handler(lambda request, _: received.append(request) or b"")

    config = TracingConfig("127.0.0.1:0", "shop", "m1", samples_per_million=0)
    tracer = Tracer(config=config, random=Random(1), wall_seconds=lambda: 100.0)
    put = next(rpc for rpc in RPCS if rpc.name == "Put")
    parents = (f"00-{'ab' * 16}-{'cd' * 8}-01", f"00-{'ab' * 16}-{'cd' * 8}-00", "nonsense", None)
    for traceparent in parents:
        context = CallContext(remote="client", traceparent=traceparent)
        tracer.observe(EndedCall(put, m.PutRequest(), context, "", 2.0, Code.UNAVAILABLE, None))
    server = grpc.server(ThreadPoolExecutor(1), handlers=[Export()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        collector = Collector(tracer=tracer, address=f"127.0.0.1:{port}", dialer=TcpDialer(), log=null_logger())
        await collector.export()
    finally:
        await trio.to_thread.run_sync(server.stop(None).wait)
    (request,) = received
    (of_resource,) = ExportTraceServiceRequest.FromString(request).resource_spans
    assert {one.key: one.value.string_value for one in of_resource.resource.attributes} == {
        "service.name": "shop",
        "service.instance.id": "m1",
    }
    (span,) = of_resource.scope_spans[
        0
    ].spans  # the client did not sample the second call, and the member sampled none of the others
    assert (span.trace_id, span.parent_span_id, span.name) == (b"\xab" * 16, b"\xcd" * 8, "etcdserverpb.KV/Put")
    assert (span.start_time_unix_nano, span.end_time_unix_nano) == (98 * 10**9, 100 * 10**9)
    assert {one.key: one.value for one in span.attributes}["rpc.grpc.status_code"].int_value == Code.UNAVAILABLE
    assert span.status.code == span.status.STATUS_CODE_ERROR


async def test_spans_for_an_unreachable_collector_are_dropped_and_the_drop_is_logged(log: Log) -> None:
    config = TracingConfig("127.0.0.1:1", "etcd", "", samples_per_million=1_000_000)
    tracer = Tracer(config=config, random=Random(1), wall_seconds=lambda: 100.0)
    put = next(rpc for rpc in RPCS if rpc.name == "Put")
    for _ in range(SPANS_MAX + 3):
        tracer.observe(EndedCall(put, m.PutRequest(), CallContext(), "", 0.001, Code.OK, None))
    assert tracer.dropped == 3
    await Collector(tracer=tracer, address="127.0.0.1:1", dialer=TcpDialer(), log=log.logger).export()
    (event,) = log.take("dropped trace spans")
    assert event["dropped"] + tracer.queued == SPANS_MAX + 3
    assert event["address"] == "127.0.0.1:1"
