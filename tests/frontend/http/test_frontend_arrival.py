"""A JSON call has the same outcome and metrics however its bytes arrive, and so whichever task runs it."""

import json
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from tests.node.auth.auth_calls import log_in, set_up
from tests.simulation.system import simulated_system
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.services import RPCS
from trioetcd.net.http11 import ClientConnection, ServerConnection
from trioetcd.node.calls import ANYONE
from trioetcd.testing.cluster import MemoryCluster

PUT, RANGE, TXN, RENEW = "/v3/kv/put", "/v3/kv/range", "/v3/kv/txn", "/v3/lease/keepalive"
KEY, FORBIDDEN_KEY = {"key": "YQ=="}, {"key": "eg=="}


class Arriving(trio.abc.Stream):
    """Joins each request into one write, and then sends it whole, in two parts or byte by byte."""

    def __init__(self, stream, arrival):
        self._stream, self._arrival, self._request = stream, arrival, b""

    async def send_all(self, data):
        self._request += data

    async def receive_some(self, max_bytes=None):
        request, self._request = self._request, b""
        size = {"whole": len(request), "two parts": len(request) - 1, "bytes": 1}[self._arrival]
        for start in range(0, len(request), max(size, 1)):
            await trio.sleep(1e-6)
            await self._stream.send_all(request[start : start + size])
        return await self._stream.receive_some(max_bytes)

    async def wait_send_all_might_not_block(self):
        await self._stream.wait_send_all_might_not_block()

    async def aclose(self):
        await self._stream.aclose()


class Caller:
    def __init__(self, cluster, member, connection):
        self.cluster, self.member, self.connection = cluster, member, connection

    def counts(self, path):
        calls = self.member.view.rpc_calls(next(rpc for rpc in RPCS if path in rpc.http_paths))
        return [calls.started_count, calls.received_bytes, calls.sent_bytes, *calls.handled_counts]

    async def call(self, path, message, *fields):
        """Return the status code and the response, after checking that the call was counted once."""
        body, before = json.dumps(message).encode(), self.counts(path)
        response = await self.connection.request("POST", path, fields, body)
        decoded = json.loads(response.body)
        code = Code.OK if response.status == 200 else Code(decoded.get("code") or decoded["error"]["grpc_code"])
        sent = len(response.body) if code is Code.OK else 0
        changes = [after - earlier for earlier, after in zip(before, self.counts(path), strict=True)]
        assert changes == [1, len(body), sent, *(int(one is code) for one in Code)]
        return code, decoded

    async def code(self, path, message, *fields):
        """Call twice, because only a request with cached headers can start inline."""
        (first, _), (second, _) = [await self.call(path, message, *fields) for _ in range(2)]
        assert first is second
        return first


@pytest.fixture(params=["whole", "two parts", "bytes"])
def calling(request, monkeypatch):
    inline, end_inline = [], ServerConnection._end_inline
    monkeypatch.setattr(ServerConnection, "_end_inline", lambda *args: inline.append(end_inline(*args)))

    @asynccontextmanager
    async def open_caller(members=1, **config):
        async with MemoryCluster(members, bcrypt_cost=4, **config) as cluster:
            leader = await cluster.wait_leader()
            member = (cluster.others(leader) or [leader])[0]
            stream = await cluster.network.host("client").dial(member.client_url)
            yield Caller(cluster, member, ClientConnection(Arriving(stream, request.param), host="a"))
        assert bool(inline) is (request.param == "whole")

    with simulated_system():
        yield open_caller


async def test_permissions(autojump_clock, calling):
    async with calling() as caller:
        await set_up(caller.member)
        alice = b"Authorization", (await log_in(caller.member, "alice", "apw")).encode()
        for path in (PUT, RANGE):
            assert await caller.code(path, KEY, alice) is Code.OK
            assert await caller.code(path, FORBIDDEN_KEY, alice) is Code.PERMISSION_DENIED
            assert await caller.code(path, KEY) is Code.INVALID_ARGUMENT
            assert await caller.code(path, KEY, (b"Authorization", b"wrong.1")) is Code.UNAUTHENTICATED
        assert await caller.code(RENEW, {"ID": 1}) is Code.INVALID_ARGUMENT
        assert await caller.code(RENEW, {"ID": 1}, alice) is Code.OK


async def test_limits(autojump_clock, calling):
    async with calling(max_request_bytes=200, max_txn_ops=1) as caller:
        assert await caller.code(PUT, KEY | {"value": "YWFh" * 100}) is Code.INVALID_ARGUMENT
        assert await caller.code(TXN, {"success": [{"request_range": KEY}] * 2}) is Code.INVALID_ARGUMENT
        assert await caller.code(TXN, {"success": [{"request_put": KEY}]}) is Code.OK
        assert await caller.code(RANGE, KEY | {"revision": 100}) is Code.OUT_OF_RANGE


async def test_calls_through_a_follower_with_and_without_a_leader(autojump_clock, calling):
    async with calling(3) as caller:
        await caller.member.services.lease.lease_grant(m.LeaseGrantRequest(TTL=60, ID=1), ANYONE)
        assert await caller.code(RENEW, {"ID": 1}) is Code.OK
        assert (await caller.call(RENEW, {"ID": 1}))[1]["result"]["TTL"] == "60"
        caller.cluster.isolate(caller.member)
        assert await caller.code(RANGE, KEY) is Code.UNAVAILABLE
        assert await caller.code(RANGE, KEY | {"serializable": True}) is Code.OK
        assert await caller.code(PUT, KEY, (b"Grpc-Metadata-Hasleader", b"true")) is Code.UNAVAILABLE
        assert await caller.code(PUT, KEY, (b"Grpc-Timeout", b"1S")) is Code.DEADLINE_EXCEEDED


@pytest.mark.parametrize(("path", "message"), [(PUT, KEY), (RANGE, KEY), (RENEW, {"ID": 1})])
async def test_a_disconnect_cancels_the_call(autojump_clock, calling, path, message):
    async with calling(3) as caller:
        assert await caller.code(path, message) is Code.OK
        caller.cluster.isolate(caller.member)
        with trio.move_on_after(0.1):
            await caller.call(path, message)
        await caller.connection.aclose()
        await trio.sleep(1)
        started, _, _, *handled = caller.counts(path)
        assert (started, sum(handled), handled[Code.CANCELED]) == (3, 3, 1)


async def test_the_audit_log_has_one_record_per_write(autojump_clock, calling):
    async with calling(audit_log=Path("audit")) as caller:
        await set_up(caller.member)
        alice = b"Authorization", (await log_in(caller.member, "alice", "apw")).encode()
        caller.member.audit.clear()
        await caller.code(PUT, KEY, alice)
        await caller.code(PUT, FORBIDDEN_KEY, alice)
        records = [(record["user"], record["code"]) for record in map(json.loads, caller.member.audit)]
        assert records == [("alice", "OK")] * 2 + [("alice", "PermissionDenied")] * 2
