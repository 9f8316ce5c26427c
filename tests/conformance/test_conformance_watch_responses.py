"""How events are divided into responses, under concurrent writes and in long replays, and the headers of those."""

from dataclasses import dataclass, replace

import pytest
import trio

from tests.conformance.cases import Open, Take, case, get, op_put, put, txn, watch
from tests.harness.servers import command_of, free_ports, lone_member, running
from tests.harness.wire import WebSocketStream
from trioetcd.api import json_codec
from trioetcd.api import messages as m
from trioetcd.client import connect

pytestmark = pytest.mark.conformance


@dataclass(frozen=True)
class Concurrent:
    """Send a transaction many times at once. Any order gives the same history."""

    keys: tuple[str, ...]
    count: int

    def run(self, session):
        body = session.encode(txn(success=tuple(map(op_put, self.keys))).body)
        trio.run(send_all, session.server.client_url, json_codec.decode(m.TxnRequest, body), self.count)
        return get("nothing").run(session)


async def send_all(url, request, count):
    async with connect(url, transport="grpc") as client, trio.open_nursery() as nursery:
        await client.get("connected")
        for _ in range(count):
            nursery.start_soon(client.call, request)


@dataclass(frozen=True)
class TakeRevision:
    """Take the responses of one revision. etcd notifies its watchers in the order of a Go map."""

    count: int

    def run(self, session):
        return sorted(Take(self.count).run(session))


# etcd merges responses once 128 of them wait on a stream, so the cases stay below that.
ONE_WATCHER = case(
    "one watcher", Open((watch("a", "b", prev_kv=True),)), Take(), Concurrent(("a1", "a2"), 60), Take(60)
)
TWO_WATCHERS = case(
    "two watchers on one stream",
    *(Open((watch("b"), watch("c", fragment=True))), Take(2)),
    *(Concurrent(("b", "c"), 50), *[TakeRevision(2)] * 50),
)
REPLAY = case(
    "a short replay is one response, and is followed by single revisions",
    *(Concurrent(("d",), 20), put("other"), Open((watch("d", start_revision="$REV-20"),)), Take(2)),
    *(Concurrent(("d",), 20), Take(20)),
)


@pytest.mark.parametrize("case", [ONE_WATCHER, TWO_WATCHERS, REPLAY], ids=lambda case: case.name)
def test_boundaries_and_headers_match_etcd(check, case):
    check(case)


@pytest.mark.wires("json")
def test_boundaries_and_headers_match_etcd_over_websocket(check):
    check(TWO_WATCHERS, transport=WebSocketStream)


async def test_the_proxy_of_etcd_delivers_a_sparse_replay_beside_a_current_watcher(tmp_path):
    """It merges the two watchers as soon as a header suggests that the replay has ended."""
    server, (port,) = lone_member("trioetcd", tmp_path), free_ports(1)
    addresses = [f"--{flag}=127.0.0.1:{port}" for flag in ("listen-addr", "advertise-client-url")]
    command = [*command_of("newest-etcd"), "grpc-proxy", "start", f"--endpoints={server.client_url}", *addresses]
    proxy = replace(server, command=command, client_port=port, log_path=tmp_path / "proxy.log")
    other = m.TxnRequest(success=[m.RequestOp(request_put=m.PutRequest(key=b"other"))])
    with running(server), running(proxy):
        async with connect(proxy.client_url, transport="grpc") as client:
            for number in range(5):
                await client.put("k", str(number))
                await send_all(server.client_url, other, 1200)
            async with client.watch("k"), client.watch("k", start_revision=1) as replay:
                with trio.fail_after(30):
                    assert [int((await anext(replay)).value) for _ in range(5)] == [0, 1, 2, 3, 4]
