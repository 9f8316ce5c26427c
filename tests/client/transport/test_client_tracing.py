"""The client's OpenTelemetry spans, and the `traceparent` header that reaches the server."""

import itertools
import subprocess
import sys
import threading
from contextvars import copy_context

import pytest
from opentelemetry import trace

from tests.client.flavors import for_each_client
from trioetcd.client import LeaseNotFound, Unavailable, connect
from trioetcd.node.calls import CallContext
from trioetcd.testing.server import MemoryServer

PARENT = trace.NonRecordingSpan(trace.SpanContext(0xABC, 0xDEF, is_remote=True, trace_flags=trace.TraceFlags(1)))


class Span(trace.NonRecordingSpan):
    def __init__(self, name, number, kind, attributes):
        self.parent = trace.get_current_span().get_span_context()
        super().__init__(trace.SpanContext(self.parent.trace_id or 1, number, False, trace.TraceFlags(1)))
        self.name, self.kind, self.attributes = name, kind, dict(attributes)
        self.status, self.has_ended = None, False

    def set_attribute(self, key, value):
        self.attributes[key] = value

    def set_attributes(self, attributes):
        self.attributes |= attributes

    def set_status(self, status):
        self.status = status

    def end(self):
        self.has_ended = True


class Recorder(trace.TracerProvider):
    """A provider that is its own tracer. It is unhashable, as a dataclass would be."""

    __hash__ = None

    def __init__(self):
        self.spans, self._numbers = [], itertools.count(1)

    def get_tracer(self, *_):
        return self

    def start_span(self, name, *, kind, attributes):
        self.spans.append(Span(name, next(self._numbers), kind, attributes))
        return self.spans[-1]


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.fixture
def headers(monkeypatch):
    """The `traceparent` values that the server has accepted."""
    found = []

    def replace(context, replace=CallContext._replace, **fields):
        found.extend([fields["traceparent"]] if "traceparent" in fields else [])
        return replace(context, **fields)

    monkeypatch.setattr(CallContext, "_replace", replace)
    return found


@pytest.mark.parametrize("wire", ["grpc", "json"])
@for_each_client
async def test_a_call_is_a_child_span_without_its_key_or_value(flavor, etcd, headers, monkeypatch, wire):
    recorder = Recorder()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: recorder)
    async with flavor.connect(etcd.endpoints, transport=wire) as client:
        with trace.use_span(PARENT):
            await client.put("private-key", "private-value")
        with pytest.raises(LeaseNotFound):
            await client.put("private-key", lease=1)
    good, bad = recorder.spans
    assert (good.name, good.kind, good.parent.span_id) == ("etcdserverpb.KV/Put", trace.SpanKind.CLIENT, 0xDEF)
    assert (good.attributes["db.system.name"], good.attributes["server.port"], good.status) == ("etcd", etcd.port, None)
    assert (bad.parent.is_valid, bad.attributes["error.type"]) == (False, "NOT_FOUND")
    assert bad.status.status_code is trace.StatusCode.ERROR
    assert [span.has_ended and "private" not in str(vars(span)) for span in recorder.spans] == [True, True]
    assert [*dict.fromkeys(headers)] == [f"00-{0xABC:032x}-{1:016x}-01", f"00-{1:032x}-{2:016x}-01"]


@pytest.fixture
def spans(monkeypatch):
    recorder = Recorder()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: recorder)
    return recorder.spans


def test_a_span_follows_the_conventions_for_grpc(etcd, spans):
    with etcd.connect() as client:
        client.put("k")
    assert {key: value for key, value in spans[0].attributes.items() if not key.startswith("db.")} == {
        "rpc.system.name": "grpc",
        "rpc.method": "etcdserverpb.KV/Put",
        "rpc.response.status_code": "OK",
        "server.address": etcd.host,
        "server.port": etcd.port,
    }


async def test_a_failed_span_names_its_server_and_a_unix_socket_has_no_port(spans, socket_folder):
    async with connect(f"unix://{socket_folder}/missing", retry_seconds=0) as client:
        with pytest.raises(Unavailable):
            await client.get("k")
    found = spans[0].attributes
    assert (found["server.address"], found["rpc.response.status_code"]) == (f"{socket_folder}/missing", "UNAVAILABLE")
    assert "server.port" not in found


def test_a_call_does_not_join_the_trace_in_which_the_client_was_opened(etcd, spans, monkeypatch):
    def start(thread, start=threading.Thread.start):  # as on free-threaded Python
        context, run = copy_context(), thread.run
        thread.run = lambda: context.run(run)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start)
    with trace.use_span(PARENT):
        client = etcd.connect()
    with client:
        client.put("k")
    assert not spans[0].parent.is_valid


def test_without_a_provider_only_an_incoming_trace_is_passed_on(etcd, headers):
    with etcd.connect() as client:
        client.put("k")
        assert headers == []
        with trace.use_span(PARENT):
            client.put("k")
    assert set(headers) == {f"00-{0xABC:032x}-{0xDEF:016x}-01"}


@pytest.mark.process
def test_the_client_does_not_import_opentelemetry(etcd):
    program = f"""
import sys
from trioetcd.client.blocking import connect
with connect({etcd.endpoints}) as client:
    client.put("k")
assert not any(name.startswith("opentelemetry") for name in sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
