"""A running member's task tree: its contents, and the order of startup and shutdown."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from random import Random

import pytest
import trio
from trio.testing import MockClock

from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.net.http11 import ClientConnection
from trioetcd.node.calls import ANYONE
from trioetcd.nursery_server import GRACE_SECONDS
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember, open_client
from trioetcd.util import json_text

LEVELS = (
    ("clients", ("ClientListener.run",)),
    ("background", ("WatchCatchUp.run", "Compactor.run", "FullCompactor.run", "Purge.run", "VersionMonitor.run")),
    ("peers", ("PeerServer.run", "Transport.run")),
    ("consensus", ("RaftDriver.run", "Applier.run", "_Tree._tick")),
)


class Endings(trio.abc.Instrument):
    """Records the names of tasks in the order in which they exit."""

    def __init__(self) -> None:
        self.names: list[str] = []

    def task_exited(self, task: trio.lowlevel.Task) -> None:
        self.names.append(task.name)

    def of_level(self, names: tuple[str, ...]) -> list[int]:
        """Return the times at which the tasks of a level exited."""
        return [when for when, name in enumerate(self.names) if name.endswith(names)]


@contextmanager
def endings() -> Iterator[Endings]:
    instrument = Endings()
    trio.lowlevel.add_instrument(instrument)
    try:
        yield instrument
    finally:
        trio.lowlevel.remove_instrument(instrument)


async def debug_tasks(cluster: MemoryCluster, member: MemoryMember, query: str = "") -> bytes:
    """Return the member's `/debug/tasks` response."""
    stream = await cluster.network.host("client").dial(member.client_url)
    connection = ClientConnection(stream, host=member.name)
    response = await connection.request("GET", f"/debug/tasks{query}", [], b"")
    await connection.aclose()
    assert response.status == 200
    return response.body


async def test_shutdown_closes_nurseries_from_the_innermost_to_the_outermost(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        with endings() as ended:
            await cluster.members[0].stop()
        last_before = -1
        for level, names in LEVELS:
            when = ended.of_level(names)
            assert len(when) == len(names), f"some tasks of the {level} nursery did not exit during shutdown"
            assert min(when) > last_before, (
                f"a task of the {level} nursery exited before the inner nurseries had closed"
            )
            last_before = max(when)


async def test_shutdown_waits_only_a_grace_period_for_pending_requests(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3) as cluster, trio.open_nursery() as nursery:
        leader = await cluster.wait_leader()
        outcomes: list[str] = []

        async def put() -> None:
            try:
                await leader.client.put("key", "value")
            except EtcdError as error:
                outcomes.append(type(error).__name__)
            else:
                outcomes.append("written")

        async def watch(*, task_status: trio.TaskStatus[None]) -> None:
            with suppress(EtcdError):
                opened = open_client(cluster.network, [leader.client_url], Random(0))  # it outlives the member
                async with opened as client, client.watch("other") as events:
                    task_status.started()
                    await anext(events)

        await nursery.start(watch)
        cluster.isolate(leader)
        nursery.start_soon(put)
        await trio.sleep(0.2)
        began = trio.current_time()
        await leader.stop()
        assert trio.current_time() - began == pytest.approx(GRACE_SECONDS, abs=1.2)
        await trio.sleep(0.1)
        assert outcomes == ["Unavailable"]
        nursery.cancel_scope.cancel()


async def test_shutdown_without_pending_requests_is_immediate(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        await member.client.put("key", "value")
        began = trio.current_time()
        await member.stop()
        assert trio.current_time() - began < 0.2


async def test_an_exception_in_a_task_stops_the_member_and_propagates(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        member.may_fail = True

        def broken(*_: object) -> None:
            raise RuntimeError("a bug in apply")

        member.parts.machine.apply = broken  # type: ignore[method-assign,assignment] # a bug, for once on purpose
        with pytest.raises(EtcdError):
            await member.client.put("key", "value")
        await member.wait_ended()
        assert isinstance(member.failure, ExceptionGroup)
        matched, rest = member.failure.split(RuntimeError)
        assert matched is not None
        assert rest is None
        await member.start()
        await cluster.wait_leader()
        assert (await member.client.get("key")).kvs[0].value == b"value", (
            "the put that crashed the member during apply must be replayed from the WAL after a restart"
        )


async def test_a_member_can_be_restarted_after_its_task_is_cancelled(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        (member,) = cluster.members
        for number in range(3):
            await member.client.put(f"{number}", "value")
            await member.cancel()
            await member.start()
            await cluster.wait_leader()
        assert (await member.client.get("", prefix=True)).kvs[2].key == b"2"


async def test_a_stopped_member_leaves_no_tasks_running(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        for member in cluster.members:
            await member.stop()
        remaining = {task.name for task in tasks_below(trio.lowlevel.current_root_task())}
        assert not [name for name in remaining if name.startswith(("trioetcd.node", "trioetcd.peer", "peer "))]


def tasks_below(task: trio.lowlevel.Task | None) -> Iterator[trio.lowlevel.Task]:
    if task is not None:
        yield task
        for nursery in task.child_nurseries:
            for child in nursery.child_tasks:
                yield from tasks_below(child)


async def test_the_debug_tasks_endpoint_lists_every_task(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3) as cluster:
        member = cluster.members[0]
        text = (await debug_tasks(cluster, member)).decode()
        for _, names in LEVELS:
            for name in names:
                assert name in text
        for peer in cluster.members[1:]:
            assert f"peer {peer.id:x}" in text
        lines = json_text.loads(await debug_tasks(cluster, member, "?format=json"))
        assert {"depth", "name", "waits_at"} <= lines[0].keys()


async def test_the_debug_tasks_endpoint_names_the_nursery_of_each_task(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        lines = json_text.loads(await debug_tasks(cluster, cluster.members[0], "?json"))
        for level, names in LEVELS:
            assert {line["nursery"] for line in lines if line["name"].endswith(names)} == {level}
        assert [*dict.fromkeys(line["nursery"] for line in lines)] == [
            "",
            "consensus",
            "peers",
            "background",
            "clients",
        ]


async def test_the_debug_tasks_endpoint_shows_what_each_task_awaits_and_for_how_long(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1) as cluster:
        background = cluster.members[0].parts.task_times.root.child_nurseries[-2]
        background.start_soon(trio.sleep_forever, name="the one that hangs")
        await trio.sleep(60)
        lines = json_text.loads(await debug_tasks(cluster, cluster.members[0], "?json"))
        (hangs,) = (line for line in lines if line["name"] == "the one that hangs")
        assert 50 <= hangs["waits_seconds"] <= 60
        (ticks,) = (line for line in lines if line["name"].endswith("_tick"))
        assert ticks["waits_seconds"] == 0
        assert ticks["waits_for"] == "sleep_until"


async def test_startup_fails_if_the_address_is_in_use_and_succeeds_once_it_is_free(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, start=False) as cluster:
        (member,) = cluster.members
        other = cluster.network.host("other").listen(member.client_url)
        with pytest.raises(OSError, match="already in use"):
            await member.start()
        await other.aclose()
        await member.start()
        await cluster.wait_leader()


async def test_a_member_can_be_stopped_while_its_cluster_has_no_leader_yet(autojump_clock: MockClock) -> None:
    async with MemoryCluster(3, start=False) as cluster:
        (first, *_) = cluster.members
        await first.start()
        await first.services.maintenance.status(m.StatusRequest(), ANYONE)
        await first.stop()
        await cluster.start_all()
        await cluster.wait_leader()
