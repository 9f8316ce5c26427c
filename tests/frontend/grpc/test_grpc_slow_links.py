"""Lease calls and logins pass the large responses that wait for a slow link."""

from contextlib import asynccontextmanager

import h2.events
import h2.settings
import pytest
import trio
import trio.testing

from tests.frontend.fakes import FakeMember
from tests.frontend.grpc.rig import GrpcClient, serving
from tests.node.auth.auth_calls import ask
from trioetcd.api import messages as m
from trioetcd.client.blocks import background
from trioetcd.frontend.grpc import backpressure, output
from trioetcd.frontend.grpc.session import GrpcSession
from trioetcd.testing.cluster import MemoryCluster

RANGE = "/etcdserverpb.KV/Range"
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
GRANT = "/etcdserverpb.Lease/LeaseGrant"
VALUE = bytes(range(250)) * 2000
BYTES_PER_SECOND = 625_000
SECONDS_MAX = 1.0  # 0.35 to notice the full socket, and the rest for the buffers


class NarrowLink:
    """Reads at 5 Mbit/s, or not at all before `stalled_until`."""

    def __init__(self, stream):
        self._stream, self.stalled_until = stream, 0.0
        self.send_all, self.aclose = stream.send_all, stream.aclose

    async def receive_some(self, _):
        await trio.sleep_until(self.stalled_until)
        data = await self._stream.receive_some(32_768)
        await trio.sleep(len(data) / BYTES_PER_SECOND)
        return data


@asynccontextmanager
async def slow_client(window_bytes=16 << 20):
    async with MemoryCluster(1) as cluster, background() as tasks:
        member = await cluster.wait_leader()
        await ask(member, m.PutRequest(key=b"large", value=VALUE))
        await ask(member, m.LeaseGrantRequest(ID=1, TTL=60))
        cluster.network.buffer_bytes = 128 << 10
        client = GrpcClient(NarrowLink(await cluster.network.host("client").dial(member.client_url)))
        client.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: 1 << 20})
        client.h2.increment_flow_control_window(window_bytes)
        tasks.start_soon(client.run)
        await client.call(RANGE, m.RangeRequest(key=b"small"))
        yield client


def prepare_gets(client, count):
    return [client.answers[client.prepare(RANGE, m.RangeRequest(key=b"large"), end=True)] for _ in range(count)]


async def assert_intact(client, gets):
    await client.until(lambda: all(one.has_ended for one in gets))
    assert [one.messages(m.RangeResponse)[0].kvs[0].value == VALUE for one in gets] == [True] * len(gets)


@pytest.mark.parametrize("window_bytes", [16 << 20, 100_000], ids=["full socket", "full window"])
async def test_renewals_pass_large_responses(autojump_clock, window_bytes):
    async with slow_client(window_bytes) as client:
        stream = await client.start(KEEP_ALIVE)
        renewals, gets, count = client.answers[stream], prepare_gets(client, 12), 0
        while not gets[-1].has_ended:
            await client.send(stream, m.LeaseKeepAliveRequest(ID=1))
            count += 1
            with trio.fail_after(SECONDS_MAX):
                await client.until(lambda count=count: len(renewals.messages(m.LeaseKeepAliveResponse)) == count)
                assert (await client.call(KEEP_ALIVE, m.LeaseKeepAliveRequest(ID=1))).status == (0, "")
            await trio.sleep(0.3)
        await assert_intact(client, gets)


@pytest.mark.parametrize("delay_seconds", [0, 0.05, 1])
@pytest.mark.parametrize(
    ("path", "request_", "error"),
    [
        (GRANT, m.LeaseGrantRequest(TTL=5), ""),
        (GRANT, m.LeaseGrantRequest(ID=1, TTL=5), "etcdserver: lease already exists"),
        ("/etcdserverpb.Lease/LeaseRevoke", m.LeaseRevokeRequest(ID=1), ""),
        ("/etcdserverpb.Auth/Authenticate", m.AuthenticateRequest("a"), "etcdserver: authentication is not enabled"),
    ],
    ids=["grant", "failed grant", "revocation", "login"],
)
async def test_other_urgent_calls_pass_large_responses(autojump_clock, delay_seconds, path, request_, error):
    async with slow_client() as client:
        gets = prepare_gets(client, 4)
        if delay_seconds:
            await client.flush()
            await trio.sleep(delay_seconds)
        with trio.fail_after(SECONDS_MAX):
            assert (await client.call(path, request_)).status[1] == error
        await assert_intact(client, gets)


async def test_a_burst_of_renewals_that_needs_several_turns_passes(autojump_clock, monkeypatch):
    monkeypatch.setattr(output, "_UNSORTED_PIECES_MAX", 100)
    async with slow_client() as client:
        gets = prepare_gets(client, 12)
        renewals = client.answers[await client.start(KEEP_ALIVE, *[m.LeaseKeepAliveRequest(ID=1)] * 200)]
        with trio.fail_after(2):
            await client.until(lambda: len(renewals.messages(m.LeaseKeepAliveResponse)) == 200)
        await assert_intact(client, gets)


@pytest.mark.parametrize(
    ("path", "request_"), [(RANGE, m.RangeRequest(key=b"small")), (GRANT, m.LeaseGrantRequest(TTL=600))]
)
async def test_a_client_that_never_reads_is_read_only_within_the_limits(autojump_clock, monkeypatch, path, request_):
    sessions, receive = set(), GrpcSession.data_received
    monkeypatch.setattr(GrpcSession, "data_received", lambda self, data: sessions.add(self) or receive(self, data))
    monkeypatch.setattr(output, "_UNSORTED_PIECES_MAX", 100)
    monkeypatch.setattr(backpressure, "_POSTPONED_BYTES_MAX", 200_000)
    async with slow_client() as client:
        client.stream.stalled_until = trio.current_time() + 10
        gets, calls = prepare_gets(client, 2), []
        for _ in range(30):
            calls += [client.answers[client.prepare(path, request_, end=True)] for _ in range(5)]
            await client.flush()
            await trio.sleep(0.2)
        (session,) = sessions
        assert session.backpressure.postponed_bytes < 110_000
        assert len(session.connection.output) < 200  # the limit, and the responses to one read
        await assert_intact(client, gets)
        await client.until(lambda: all(one.has_ended for one in calls))
        assert {one.status for one in calls} == {(0, "")}


async def test_only_a_limited_number_of_open_calls_pass_the_postponed_ones(autojump_clock, monkeypatch):
    monkeypatch.setattr(backpressure, "_PASSED_MAX", 3)
    async with slow_client() as client:
        gets = prepare_gets(client, 8)
        await client.flush()
        await trio.sleep(1)
        for _ in range(4):  # calls that have ended do not count
            with trio.fail_after(SECONDS_MAX):
                await client.call(GRANT, m.LeaseGrantRequest(TTL=5))
        streams = [client.answers[await client.start(KEEP_ALIVE, m.LeaseKeepAliveRequest(ID=1))] for _ in range(4)]
        await trio.sleep(SECONDS_MAX)
        assert [bool(one.data) for one in streams] == [True, True, True, False]
        await assert_intact(client, gets)
        await client.until(lambda: streams[-1].data)


async def test_a_renewal_passes_on_a_real_socket(monkeypatch):
    sessions, receive = [], GrpcSession.data_received
    monkeypatch.setattr(GrpcSession, "data_received", lambda self, data: sessions.append(self) or receive(self, data))
    async with serving(FakeMember(), tcp=True) as server, background() as tasks:
        client = GrpcClient(await server.dial())
        client.h2.increment_flow_control_window(1 << 30)
        gets = [client.answers[client.prepare(RANGE, m.RangeRequest(key=b"k"), end=True)] for _ in range(3000)]
        await client.flush()
        while not (sessions and sessions[0].is_blocked and sessions[0].backpressure.may_read_on):
            await trio.testing.wait_all_tasks_blocked(0.01)
        waiting = len(sessions[0].backpressure.postponed)
        stream = await client.start(KEEP_ALIVE, m.LeaseKeepAliveRequest(ID=1), end=True)
        while not sessions[0].connection.urgent or stream in sessions[0].connection.streams:
            await trio.testing.wait_all_tasks_blocked(0.01)
        tasks.start_soon(client.run)
        await client.until(lambda: all(one.has_ended for one in reversed(gets)))
        ended = [one.stream_id for one in client.events if isinstance(one, h2.events.StreamEnded)]
        assert ended.index(stream) < len(gets) - waiting, "the renewal must pass responses that were already queued"
        assert {one.status for one in gets} == {(0, "")}
