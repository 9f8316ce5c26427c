"""The audit log names the verified caller, lists every change, and cannot be evaded or flooded."""

import json
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.node.auth.auth_calls import log_in, set_up
from tests.tools.proxy.rig import raw_client
from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.api.standby import StandbyRequest
from trioetcd.client.transport.methods import METHODS
from trioetcd.frontend.grpc.unary import _GrpcCall
from trioetcd.net.http2 import ErrorCode, frames
from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster


class Audited:
    def __init__(self, cluster: MemoryCluster, connection: ClientConnection) -> None:
        [self.member] = cluster.members
        self._connection = connection
        self.dial = partial(cluster.network.host("client").dial, self.member.client_url)

    async def http(self, *request: Any) -> dict[str, Any]:
        """Send a request and return its audit record."""
        self.member.audit.clear()
        await self._connection.request(*request)
        await trio.sleep(0.1)
        [line] = self.member.audit
        return json.loads(line)

    async def call(self, request: object, *headers: tuple[bytes, bytes]) -> dict[str, Any]:
        return await self.http("POST", METHODS[type(request)].json_path, headers, json_codec.encode(request))

    async def call_as_root(self, request: object) -> dict[str, Any]:
        return await self.call(request, (b"Authorization", (await log_in(self.member, "root", "rpw")).encode()))


@asynccontextmanager
async def audited() -> AsyncIterator[Audited]:
    async with MemoryCluster(1, bcrypt_cost=4, enable_v2=True, audit_log=Path("audit")) as cluster:
        await set_up(cluster.members[0])
        stream = await cluster.network.host("client").dial(cluster.members[0].client_url)
        yield Audited(cluster, ClientConnection(stream, host="m0"))


def puts(keys: list[bytes]) -> m.TxnRequest:
    return m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(key=key)) for key in keys])


def nested(txn: m.TxnRequest, *, depth: int, width: int = 1) -> m.TxnRequest:
    for _ in range(depth):
        txn = m.TxnRequest(success=[m.RequestOp(request_txn=txn)] * width)
    return txn


@pytest.mark.parametrize("change", [m.AuthDisableRequest(), m.AuthUserChangePasswordRequest(name="root", password="x")])
async def test_the_user_is_recorded_even_if_the_call_invalidates_the_auth_token_it_used(
    autojump_clock: MockClock, change: object
) -> None:
    async with audited() as server:
        record = await server.call_as_root(change)
        assert (record["user"], record["code"]) == ("root", "OK")


async def test_an_applied_transaction_is_recorded_in_full(autojump_clock: MockClock) -> None:
    keys = [b"k" * 600 + b"%d" % number for number in range(128)]
    async with audited() as server:
        record = await server.call_as_root(puts(keys))
        assert [operation["put"]["key"].encode() for operation in record["request"]["success"]] == keys


async def test_an_applied_transaction_is_recorded_in_full_even_if_its_response_is_too_large(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trioetcd.storage.mvcc.reader.HELD_BYTES_MAX", 2 << 20)
    txn = puts([b"k%d" % number for number in range(20)])
    txn.success.append(m.RequestOp(request_range=m.RangeRequest(b"a", b"b", sort_target=m.SortTarget.VALUE)))
    async with audited() as server:
        for number in range(5):
            await server.call_as_root(m.PutRequest(b"a%d" % number, bytes(1 << 20)))
        record = await server.call_as_root(txn)
        assert server.member.parts.machine.store.revision == 7
        assert (record["code"], len(record["request"]["success"])) == ("ResourceExhausted", 21)


async def test_an_applied_write_is_recorded_even_if_the_client_cancels_before_the_response(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    respond_later = _GrpcCall.respond_later

    def cancel_before_the_task_runs(call: _GrpcCall, *arguments: Any) -> None:
        respond_later(call, *arguments)
        session = call._session
        for stream_id in list(session.connection.streams):
            session.data_received(frames.rst_stream(stream_id, ErrorCode.CANCEL))

    async with audited() as server:
        member = server.member
        for number in range(10):
            await server.call_as_root(puts([b"a%d-%d" % (number, key) for key in range(128)]))
        token, revision = await log_in(member, "root", "rpw"), member.parts.machine.store.revision
        member.audit.clear()
        monkeypatch.setattr(_GrpcCall, "respond_later", cancel_before_the_task_runs)
        async with raw_client(await server.dial()) as client:
            with trio.move_on_after(1):  # the server considers the call canceled and never responds
                await client.call(m.DeleteRangeRequest(b"a", b"b", prev_kv=True), token)
        assert member.parts.machine.store.revision == revision + 1
        [record] = map(json.loads, member.audit)
        assert (record["user"], record["code"], record["request"]["key"]) == ("root", "Canceled", "a")


@pytest.mark.parametrize("message", [StandbyRequest(), m.AlarmRequest()], ids=["standby status", "alarm list"])
async def test_listing_alarms_and_reading_the_standby_status_are_not_recorded(
    autojump_clock: MockClock, message: object
) -> None:
    async with audited() as server:
        token = await log_in(server.member, "root", "rpw")
        server.member.audit.clear()
        async with raw_client(await server.dial()) as client:
            await client.call(message, token)
        assert not server.member.audit


async def test_a_deeply_nested_transaction_is_recorded(autojump_clock: MockClock) -> None:
    async with audited() as server:
        record = await server.call_as_root(nested(puts([b"innermost"]), depth=90))
        assert record["code"] == "OK"
        assert "innermost" in str(record)


@pytest.mark.parametrize(
    ("message", "subject"),
    [
        (
            m.AuthRoleGrantPermissionRequest(name="r", perm=m.Permission(7, b"k")),
            {"name": "r", "permission": {"key": "k", "type": 7}},
        ),
        (m.ResignRequest(leader=m.LeaderKey(name=b"e", key=b"e/1")), {"leader": {"name": "e", "key": "e/1"}}),
        (m.DowngradeRequest(version="1.0"), {"version": "1.0"}),
    ],
)
async def test_audit_records_include_the_target_of_role_election_and_downgrade_requests(
    autojump_clock: MockClock, message: object, subject: object
) -> None:
    async with audited() as server:
        assert (await server.call_as_root(message))["request"] == subject


@pytest.mark.parametrize(
    "message",
    [
        m.AuthenticateRequest(name="x" * 1_000_000),
        m.MemberAddRequest(peerURLs=["x" * 500] * 500),
        nested(puts([b"x" * 500] * 8), depth=2, width=8),
    ],
    ids=["login", "member add", "transaction"],
)
async def test_audit_records_of_unauthenticated_requests_are_limited_in_length(
    autojump_clock: MockClock, message: object
) -> None:
    async with audited() as server:
        assert len(str(await server.call(message))) < 10_000
        assert len(str(await server.call(message, (b"Grpc-Timeout", b"0n")))) < 10_000


async def test_a_v2_user_is_recorded_as_claimed_user_unless_the_password_was_verified(
    autojump_clock: MockClock,
) -> None:
    def basic(credentials: bytes) -> list[tuple[bytes, bytes]]:
        return [(b"Authorization", b"Basic " + b64encode(credentials))]

    async with audited() as server:
        await server.http("PUT", "/v2/auth/users/root", [], b'{"user":"root","password":"pw"}')
        records = [
            await server.http("PUT", "/v2/auth/enable", basic(b"root:unchecked")),
            await server.http("PUT", "/v2/keys/a", basic(b"root:wrong")),
            await server.http("PUT", "/v2/keys/a", basic(b"root:pw")),
        ]
        assert len(str(await server.http("PUT", "/v2/keys/" + "k" * 20_000, basic(b"x" * 20_000 + b":")))) < 2_000
        records.append(await server.http("DELETE", "/v2/auth/enable", basic(b"root:pw")))
        assert [(one["code"], one["user"], one.get("claimed_user")) for one in records] == [
            ("200", "", "root"),
            ("401", "", "root"),
            ("201", "root", None),
            ("200", "root", None),
        ]


async def test_a_v2_write_with_the_wait_parameter_is_still_recorded(autojump_clock: MockClock) -> None:
    async with audited() as server:
        assert (await server.http("PUT", "/v2/keys/a?wait=false"))["code"] == "201"
