"""Spans reach a collector at every gRPC target at which etcd reaches it."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import NamedTuple

import grpc
import pytest
import trio

from tests.harness.servers import lone_member, running
from tests.node.monitoring.outputs import Log
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.services import RPCS
from trioetcd.client.blocking import connect
from trioetcd.config.tracing import TracingConfig, check_tracing, collector_url
from trioetcd.log import null_logger
from trioetcd.node.calls import CallContext
from trioetcd.node.monitoring.calls import EndedCall
from trioetcd.node.monitoring.collector import Collector
from trioetcd.node.monitoring.traces import Tracer
from trioetcd.production.tcp import TcpDialer

PUT = EndedCall(next(rpc for rpc in RPCS if rpc.name == "Put"), m.PutRequest(), CallContext(), "", 0.0, Code.OK, None)
TARGETS = (
    *("dns:///127.0.0.1:{port}", "dns:127.0.0.1:{port}", "DNS:/127.0.0.1:{port}", "passthrough:///127.0.0.1:{port}"),
    *("unix://{path}", "unix:{path}"),
)


class MockCollector(NamedTuple):
    places: dict[str, object]
    has_spans: threading.Event


@pytest.fixture
def collector(socket_folder: Path) -> Iterator[MockCollector]:
    has_spans = threading.Event()
    methods = {"Export": grpc.unary_unary_rpc_method_handler(lambda *_: has_spans.set() or b"")}
    service = grpc.method_handlers_generic_handler("opentelemetry.proto.collector.trace.v1.TraceService", methods)
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, handlers=[service])
        places = {"port": server.add_insecure_port("127.0.0.1:0"), "path": socket_folder / "otlp"}
        server.add_insecure_port(f"unix:{places['path']}")
        server.start()
        yield MockCollector(places, has_spans)
        server.stop(None).wait()


def config_of(target: str) -> TracingConfig:
    return check_tracing(TracingConfig(target, "etcd", "", samples_per_million=1_000_000))


@pytest.mark.parametrize(
    "target", [*TARGETS, "127.0.0.1:{port}", "LocalHost:{port}", "u:p@127.0.0.1:{port}", "http://127.0.0.1:{port}"]
)
async def test_spans_are_delivered(collector: MockCollector, target: str) -> None:
    config = config_of(target.format(**collector.places))
    tracer = Tracer(config=config, random=Random(1), wall_seconds=lambda: 100.0)
    tracer.observe(PUT)
    assert await Collector(tracer=tracer, address=config.address, dialer=TcpDialer(), log=null_logger()).export()
    assert collector.has_spans.is_set()


@pytest.mark.process
@pytest.mark.parametrize(("kind", "target"), [*(("newest-etcd", one) for one in TARGETS), ("trioetcd", TARGETS[0])])
def test_a_member_delivers_spans(collector: MockCollector, kind: str, target: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "50")  # etcd's export interval, in milliseconds
    flags = ["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000000"]
    flags.append(f"--distributed-tracing-address={target.format(**collector.places)}")
    member = lone_member(kind, tmp_path, extra=flags)
    with running(member), connect(member.client_url) as client:
        client.put("a", "1")
        assert collector.has_spans.wait(60)


@pytest.mark.parametrize(
    ("target", "url"),
    [
        *((":4317", "http://localhost:4317"), ("otel", "http://otel:443"), ("dns:///otel", "http://otel:443")),
        *(("::1", "http://[::1]:443"), ("[::1]", "http://[::1]:443"), ("dns:///[::1]:1", "http://[::1]:1")),
        *(("dns:4317", "http://dns:4317"), ("unix:4317", "http://unix:4317"), ("unix:a/b", "unix://a/b")),
    ],
)
def test_a_target_has_the_defaults_of_grpc(target: str, url: str) -> None:
    assert str(collector_url(target)) == url


@pytest.mark.parametrize(
    ("target", "cause"),
    [
        *((one, "is malformed") for one in ("", "a:", "dns:///", "unix:", "a:99999")),
        *((one, "uses TLS") for one in ("https://a:1", "https://u:hunter2@a:1", "unixs:///a")),
        ("dns://127.0.0.1/a:1", "names a DNS server"),
        ("xds:///a:1", "has an unsupported scheme"),
    ],
)
async def test_a_target_that_cannot_be_dialed_causes_only_warnings(target: str, cause: str, tmp_path: Path) -> None:
    config, log = config_of(target), Log(tmp_path / "log")
    tracer = Tracer(config=config, random=Random(1), wall_seconds=lambda: 100.0)
    async with trio.open_nursery() as nursery:
        await nursery.start(Collector(tracer=tracer, address=target, dialer=TcpDialer(), log=log.logger).run)
        (at_start,) = log.take("trace spans cannot be exported")
        tracer.observe(PUT)
        nursery.cancel_scope.cancel()
    for event in (at_start, *log.take("dropped trace spans")):
        assert f"{cause}; expected HOST:PORT" in event["error"]
        assert "hunter2" not in str(event)
    assert event["dropped"] == 1
