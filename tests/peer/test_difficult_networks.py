"""Members behind slow networks and HTTP proxies."""

import re
from contextlib import suppress

import pytest
import structlog
import trio
from structlog.testing import LogCapture

from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.network import MemoryNetwork


async def test_the_dial_timeout_grows_with_the_election_timeout(
    autojump_clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    dial = MemoryNetwork.dial

    async def slow_dial(*arguments):
        await trio.sleep(4)
        return await dial(*arguments)

    monkeypatch.setattr(MemoryNetwork, "dial", slow_dial)
    with trio.fail_after(120):
        async with MemoryCluster(election_timeout_ms=5000, heartbeat_interval_ms=500) as cluster:
            assert await cluster.wait_leader(timeout_seconds=120) in cluster.members


async def test_the_read_timeout_grows_with_the_election_timeout(autojump_clock) -> None:
    capture = LogCapture()
    log = structlog.wrap_logger(None, processors=[capture])
    async with MemoryCluster(size=2, election_timeout_ms=10_000, heartbeat_interval_ms=1000, log=log) as cluster:
        await cluster.wait_leader(timeout_seconds=120)
        cluster.isolate(cluster.members[0])
        await trio.sleep(30)
    assert {e["reason"] for e in capture.entries if "became inactive" in e["event"]} == {"no data received for 23 s"}


class DropsUpgrades:
    """Dials through an HTTP proxy that removes the hop-by-hop headers, as proxies do by default."""

    def __init__(self, dialer) -> None:
        self._dialer = dialer
        self.is_configured = False

    async def dial(self, url: str):
        stream = await self._dialer.dial(url)
        send = stream.send_nowait

        def strip(data) -> int:
            send(re.sub(rb"(?im)^(upgrade|connection): .*\n", b"", bytes(data)))
            return len(data)

        if not self.is_configured:
            stream.send_nowait = strip
        return stream


async def test_both_members_log_a_warning_when_a_proxy_drops_websocket_upgrades(autojump_clock, cluster) -> None:
    await cluster.add(1, peers=[1, 2], dialer=DropsUpgrades(cluster.network.host("m1")))
    await trio.sleep(5)  # the first failure is a refused connection
    await cluster.add(2, peers=[1, 2])
    await trio.sleep(150)
    warnings = [e for e in cluster.capture.entries if "proxy between the members" in str(e)]
    dialing = [e["reason"] for e in warnings if e["member"] == 1]
    assert len(dialing) == 3, "the dialing member must log one proxy warning per minute"
    assert "status 426" in dialing[0]
    reported = {(e["peer_id"], e.get("status"), "cannot connect" in e["event"]) for e in warnings if e["member"] == 2}
    assert reported == {("1", 426, False), ("1", None, True)}


async def test_the_warnings_stop_once_the_proxy_forwards_upgrades(autojump_clock, cluster) -> None:
    proxy = DropsUpgrades(cluster.network.host("m1"))
    one, two = await cluster.add(1, peers=[1, 2], dialer=proxy), await cluster.add(2, peers=[1, 2])
    await trio.sleep(10)
    assert "configure it to forward WebSockets or plain TCP" in str(cluster.capture.entries)
    proxy.is_configured = True
    await trio.sleep(10)
    cluster.capture.entries.clear()
    await trio.sleep(70)
    assert (one.is_active(2), two.is_active(1), cluster.capture.entries) == (True, True, [])


async def test_a_peer_cannot_flood_the_log_by_varying_its_error_responses(autojump_clock, cluster, nursery) -> None:
    async def refuse(stream) -> None:
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 503 No\r\nContent-Length: 9\r\n\r\n%09.3f" % trio.current_time())

    nursery.start_soon(trio.serve_listeners, refuse, [cluster.network.host("m2").listen(cluster.url(2))])
    await cluster.add(1, peers=[1, 2])
    await trio.sleep(10)
    assert 2 <= len(cluster.messages(1, "the connection with peer")) <= 11
