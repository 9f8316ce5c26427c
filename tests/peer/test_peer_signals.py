"""What a member logs and counts when the connections to a peer fail only in part."""

import trio

from trioetcd.config.flags import BY_NAME
from trioetcd.peer.metrics import peer_metrics
from trioetcd.peer.stream import STREAM_QUEUE_CAPACITY


class Firewalled(trio.abc.Stream):
    """An outgoing connection. Once `blocked` is set, nothing passes, not even the closing of the connection."""

    def __init__(self, below: trio.abc.Stream, blocked: list[bool]) -> None:
        self._below, self._blocked = below, blocked

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data = await self._below.receive_some(max_bytes)
        return await trio.sleep_forever() if self._blocked[0] else data

    async def send_all(self, data) -> None:
        if not self._blocked[0]:
            await self._below.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        if not self._blocked[0]:
            await self._below.aclose()


async def test_a_member_behind_a_firewall_logs_the_cause_and_still_sends(autojump_clock, cluster, make) -> None:
    blocked = [False]

    class Dialer:
        async def dial(self, url: str) -> Firewalled:
            return Firewalled(await cluster.network.dial("m2", url), blocked)

    one = await cluster.add(1, peers=[1, 2])
    two = await cluster.add(2, peers=[1, 2], dialer=Dialer())
    await trio.sleep(10)
    blocked[0] = True
    cluster.network.block_dials("m2", "m1")
    await trio.sleep(20)
    (entry,) = (one for one in cluster.capture.entries if "cannot connect to this member" in one["event"])
    assert (entry["member"], entry["reason"]) == (1, "http://m1:2380 cannot be reached: no route to http://m1:2380")
    one.transport.send([make.app(1), make.beat(1)])
    with trio.fail_after(1):
        await two.handler.wait_received(2)


async def test_starting_and_restarting_peers_cause_no_warning_about_connecting(autojump_clock, cluster) -> None:
    _, two = await cluster.pair()
    for pause_seconds in (0.1, 3.9, 4, 20):
        await trio.sleep(61)
        two.scope.cancel()
        await trio.sleep(pause_seconds)
        two = await cluster.add(2, peers=[1, 2])
    assert [cluster.messages(member, "cannot connect") for member in (1, 2)] == [[], []]
    assert cluster.messages(1, "new connections") == []


async def test_a_peer_that_refuses_only_new_connections_is_logged(autojump_clock, cluster) -> None:
    one, _ = await cluster.pair()
    await trio.sleep(10)
    cluster.network.block_dials("m1", "m2")
    await trio.sleep(90)
    assert one.is_active(2)
    (entry,) = (one for one in cluster.capture.entries if "new connections to a peer fail" in one["event"])
    assert "no route to http://m2:2380" in entry["reason"]
    assert "before you restart any member" in entry["remedy"]


async def test_a_frozen_peer_causes_no_clock_warning(autojump_clock, cluster) -> None:
    await cluster.pair()
    await trio.sleep(2.9)
    cluster.network.pause("m2")
    await trio.sleep(4)
    cluster.network.resume("m2")
    await trio.sleep(20)
    assert [cluster.messages(member, "clock") for member in (1, 2)] == [[], []]


async def test_messages_dropped_from_a_full_queue_count_as_send_failures(autojump_clock, cluster, make) -> None:
    one, _ = await cluster.pair()
    one.transport.send([make.app(index) for index in range(STREAM_QUEUE_CAPACITY + 10)])
    assert peer_metrics(one.transport)[0].sent_failures == 10


def test_the_ignored_timeout_flags_name_the_flag_that_works() -> None:
    for name in ("raft-read-timeout", "raft-write-timeout"):
        assert "--election-timeout" in BY_NAME[name].help
