"""Client watches: requests, delivered events, and resumption after a disconnect."""

from collections.abc import Callable

import pytest
import trio

from tests.client.fake_cluster import Call, cluster_of
from tests.client.watch_responses import batch, created, revisions_of
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind

pytestmark = pytest.mark.usefixtures("transport")


async def test_a_watch_sends_its_options_and_yields_events_in_order() -> None:
    async def handle(call: Call) -> None:
        assert call.headers[b"grpc-metadata-hasleader"] == b"true"
        assert await call.begin() == m.WatchCreateRequest(
            key=b"a",
            range_end=b"b",
            start_revision=3,
            prev_kv=True,
            progress_notify=True,
            filters=[m.FilterType.NODELETE],
        )
        await call.tell(created(9))
        await call.tell(batch(3, 4))
        await call.tell(batch(7))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, cluster):
        async with client.watch(
            "a", prefix=True, start_revision=3, prev_kv=True, filters=[m.FilterType.NODELETE]
        ) as watch:
            assert watch.next_revision == 3
            assert await revisions_of(watch, 3) == [3, 4, 7]
            assert watch.next_revision == 8
        await trio.testing.wait_all_tasks_blocked()
    assert cluster.dials == ["one"]


def breaks_after(responses: list[list[m.WatchResponse]], asked: list[int]) -> Callable[[Call], object]:
    """Return a handler that sends one list of responses per connection, and closes all but the last connection."""

    async def handle(call: Call) -> None:
        asked.append((await call.begin()).start_revision)
        for response in responses.pop(0):
            await call.tell(response)
        if responses:
            await call.hang_up()
        await trio.sleep_forever()

    return handle


async def test_a_watch_resumes_after_its_last_event(autojump_clock: trio.testing.MockClock) -> None:
    asked: list[int] = []
    responses = [[created(5)], [created(6), batch(6, 8)], [created(9), batch(9)], [created(9)], [created(9), batch(12)]]
    async with cluster_of(breaks_after(responses, asked)) as (client, cluster), client.watch("k") as watch:  # type: ignore[arg-type] # a handler
        assert await revisions_of(watch, 4) == [6, 8, 9, 12]
    assert asked == [0, 6, 9, 10, 10]
    assert cluster.dials == ["one", "two", "three", "one", "two"]


async def test_a_progress_notification_advances_the_resume_revision(autojump_clock: trio.testing.MockClock) -> None:
    asked: list[int] = []
    progress = m.WatchResponse(header=m.ResponseHeader(revision=40))
    responses = [[created(5), batch(6), progress], [created(60), batch(50)]]
    async with cluster_of(breaks_after(responses, asked)) as (client, _), client.watch("k") as watch:  # type: ignore[arg-type] # a handler
        assert await revisions_of(watch, 2) == [6, 50]
    assert asked == [0, 41]


async def test_events_resent_after_a_reconnect_are_delivered_only_once(autojump_clock: trio.testing.MockClock) -> None:
    responses = [[created(5), batch(6, 7)], [created(7), batch(7, 8)]]
    async with cluster_of(breaks_after(responses, [])) as (client, _), client.watch("k") as watch:  # type: ignore[arg-type] # a handler
        assert await revisions_of(watch, 3) == [6, 7, 8]


async def test_a_watch_waits_until_a_member_is_reachable_again(autojump_clock: trio.testing.MockClock) -> None:
    responses = [[created(5), batch(6)], [created(7), batch(7)]]
    async with cluster_of(breaks_after(responses, [])) as (client, cluster), client.watch("k") as watch:  # type: ignore[arg-type] # a handler
        assert await revisions_of(watch, 1) == [6]
        cluster.down.update({"one", "two", "three"})

        async def come_back() -> None:
            await trio.sleep(30)
            cluster.down.clear()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(come_back)
            assert await revisions_of(watch, 1) == [7]
        assert 30 <= trio.current_time() < 33


async def test_a_watch_fails_over_from_a_leaderless_member(autojump_clock: trio.testing.MockClock) -> None:
    async def handle(call: Call) -> None:
        if call.path == "/v3/kv/range":  # the second member lags, and the cluster has not gone back
            await call.answer(m.RangeResponse(header=m.ResponseHeader(revision=6)))
            return
        start = (await call.begin()).start_revision
        await call.tell(created(5))
        if call.member == "one":
            await call.tell(batch(6))
            await call.fail(ApiError.of(ErrorKind.NO_LEADER))
        else:
            assert start == 7
            await call.tell(batch(8))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, _), client.watch("k") as watch:
        assert await revisions_of(watch, 2) == [6, 8]


async def test_a_compaction_error_carries_the_compact_revision() -> None:
    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(created(20))
        await call.tell(m.WatchResponse(canceled=True, compact_revision=15))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, _), client.watch("k", start_revision=3) as watch:
        for _ in range(2):
            with pytest.raises(etcd.Compacted) as refusal:
                await watch.__anext__()
            assert refusal.value.revision == 15


async def test_a_rejected_watch_is_not_retried_on_another_member() -> None:
    reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"

    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(m.WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason=reason))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, cluster):
        with pytest.raises(etcd.PermissionDenied, match=r"^etcdserver: permission denied$"):
            async with client.watch("k"):
                pass
    assert cluster.dials == ["one"]


async def test_a_watch_raises_unavailable_if_no_member_can_create_it() -> None:
    async def handle(call: Call) -> None:
        await call.refuse(ApiError.of(ErrorKind.NO_LEADER))

    async with cluster_of(handle, retry_seconds=0) as (client, cluster):
        with pytest.raises(etcd.Unavailable, match="no leader"):
            async with client.watch("k"):
                pass
        assert cluster.dials == ["one", "two", "three"]
    async with cluster_of(handle, retry_seconds=0) as (client, cluster):
        cluster.down.update({"one", "two", "three"})
        with pytest.raises(etcd.Unavailable, match="cannot connect to any endpoint"):
            async with client.watch("k"):
                pass


async def test_a_watch_reauthenticates_when_its_token_is_rejected() -> None:
    tokens: list[str] = []

    async def handle(call: Call) -> None:
        if call.path == "/v3/auth/authenticate":
            tokens.append(f"token{len(tokens)}")
            await call.answer(m.AuthenticateResponse(token=tokens[-1]))
        elif len(tokens) == 1:
            await call.refuse(ApiError.of(ErrorKind.INVALID_AUTH_TOKEN))
        else:
            assert call.headers[b"authorization"] == tokens[-1].encode()
            await call.begin()
            await call.tell(created(1))
            await call.tell(batch(2))
            await trio.sleep_forever()

    async with cluster_of(handle, credentials=("alice", "secret")) as (client, _), client.watch("k") as watch:
        assert await revisions_of(watch, 1) == [2]
    assert tokens == ["token0", "token1"]


@pytest.mark.parametrize("is_running", [True, False])
async def test_a_watch_without_credentials_raises_the_auth_error_from_the_server(
    autojump_clock: trio.testing.MockClock, is_running: bool
) -> None:
    reason = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"

    async def handle(call: Call) -> None:
        await call.begin()
        if is_running and call.member == "one":
            await call.tell(created(1))
            await call.hang_up()
        await call.tell(m.WatchResponse(watch_id=-1, created=True, canceled=True, cancel_reason=reason))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, _):
        with pytest.raises(etcd.InvalidArgument, match="user name is empty"), trio.fail_after(5):
            async with client.watch("k") as watch:
                await anext(watch)


async def test_a_watch_resumes_after_a_clean_end_of_stream(autojump_clock: trio.testing.MockClock) -> None:
    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(created(1))
        if call.member == "one":
            await call.end()
        else:
            await call.tell(batch(2))
            await trio.sleep_forever()

    async with cluster_of(handle) as (client, _), client.watch("k") as watch:
        assert await revisions_of(watch, 1) == [2]


async def test_a_watch_cancelled_for_an_unknown_reason_raises_an_error_with_the_reason_text() -> None:
    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(created(1))
        await call.tell(m.WatchResponse(canceled=True, cancel_reason="the moon is full"))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, _), client.watch("k") as watch:
        with pytest.raises(etcd.EtcdError, match="the moon is full") as refusal:
            await watch.__anext__()
        assert repr(refusal.value) == "EtcdError(CANCELED, 'the moon is full')"


async def test_creating_a_watch_raises_unavailable_if_every_connection_drops() -> None:
    async def handle(call: Call) -> None:
        await call.hang_up()

    async with cluster_of(handle, retry_seconds=0) as (client, _):
        with pytest.raises(etcd.Unavailable, match="the watch could not be created"):
            async with client.watch("k"):
                pass


async def test_a_watch_backs_off_after_repeated_disconnects(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def handle(call: Call) -> None:
        await call.begin()
        await call.tell(created(1))
        if len(cluster.dials) < 20:
            await call.hang_up()
        await call.tell(batch(2))
        await trio.sleep_forever()

    async with cluster_of(handle) as (client, cluster), client.watch("k") as watch:
        assert await revisions_of(watch, 1) == [2]
        assert 10 < trio.current_time() < 40
