import trio

from trioetcd.peer.pipeline import PIPELINE_QUEUE_CAPACITY, WORKERS


async def remote_pair(cluster):
    """Member 1 knows member 2, but not the reverse, so no stream can be opened."""
    two = await cluster.add(2, peers=[2])
    one = await cluster.add(1, peers=[1, 2])
    return one, two


async def test_messages_are_sent_by_post_when_no_stream_is_open(autojump_clock, cluster, make) -> None:
    one, two = await remote_pair(cluster)
    one.transport.send([make.app(1), make.beat(2)])
    assert {m.commit or m.index for m in await two.handler.wait_received(2)} == {1, 2}
    assert not one.is_active(2)
    assert one.handler.unreachable == []


async def test_a_member_can_reply_to_a_sender_that_is_not_in_its_member_list(autojump_clock, cluster, make) -> None:
    one, two = await remote_pair(cluster)
    one.transport.send([make.app(1)])
    await two.handler.wait_received(1)
    two.transport.send([make.beat(3, to=1, from_=2)])
    assert await one.handler.wait_received(1) == [make.beat(3, to=1, from_=2)]
    assert two.transport.status().peers == ()  # this does not make it a member
    assert len(cluster.messages(2, "a member that is not yet known")) == 1


async def test_a_full_pipeline_drops_messages_and_reports_the_peer_unreachable(autojump_clock, cluster, make) -> None:
    one = await cluster.add(1, peers=[1, 2])
    cluster.network.host("m2").listen(cluster.url(2))  # an address that never responds
    one.transport.send([make.beat(index) for index in range(PIPELINE_QUEUE_CAPACITY + WORKERS + 5)])
    assert one.handler.unreachable == [2]
    [counters] = one.transport.counters()
    assert counters.dropped_messages == WORKERS + 5


async def test_every_failed_post_reports_the_peer_unreachable_but_only_the_first_is_logged(
    autojump_clock, cluster, make
) -> None:
    one = await cluster.add(1, peers=[1, 2])
    for _ in range(5):
        one.transport.send([make.beat(1)])
        await trio.sleep(1)
    assert one.handler.unreachable == [2] * 5
    assert len(cluster.messages(1, "failed to post")) == 1
    [counters] = one.transport.counters()
    assert counters.sent_failures == 5


async def test_a_post_times_out_if_the_peer_accepts_the_connection_but_never_responds(
    autojump_clock, cluster, make
) -> None:
    one = await cluster.add(1, peers=[1, 2])
    cluster.network.host("m2").listen(cluster.url(2))
    one.transport.send([make.beat(1)])
    await trio.sleep(6)
    assert one.handler.unreachable == [2]
    [entry] = [e for e in cluster.capture.entries if "failed to post" in e["event"]]
    assert entry["reason"] == "no data received for 5 s"
