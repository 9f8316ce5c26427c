"""A watch or mirror notices within 30 s that its member does not serve it, and moves if it can."""

import itertools
from contextlib import asynccontextmanager
from random import Random

import pytest
import trio

from tests.client.fake_cluster import cluster_of
from tests.client.transport.stream_balancer import LeastConnections, StreamBalancer
from tests.tools.proxy.rig import SlowLink
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.client import connect
from trioetcd.client.blocks import background
from trioetcd.testing.virtual import VirtualEtcd


class Scene:
    """Three members. New connections lead to `victim`, a follower, until `choose` is replaced."""

    def __init__(self, etcd, writer, leader, nursery):
        self.etcd, self.writer, self.leader, self.victim = etcd, writer, leader, (leader + 1) % 3
        self.choose = lambda: self.victim
        self._nursery = nursery

    async def dial(self, _endpoint=None):
        return await self.dial_member(self.choose())

    async def dial_member(self, member):
        return await self.etcd.cluster.network.dial("client", self.etcd.endpoints[member])

    def connect(self, route, transport):
        options = {"transport": transport, "credentials": self.etcd.credentials, "random": Random(1)}
        if route == "endpoints":
            return self.etcd.connect(self.victim, self.leader, **options)
        dial = StreamBalancer(self._nursery, self.dial).open_stream if route == "streams" else self.dial
        return connect("balancer:2379", open_stream=dial, **options)

    async def stall(self, fault="disk"):
        if fault == "disk":
            self.etcd.member(self.victim).stall_disk()
        else:
            await self.etcd.pause(self.victim)
        return (await self.writer.put("k", "new")).header.revision


@asynccontextmanager
async def scene_of(**options):
    async with VirtualEtcd(**options).running() as etcd:
        leader = await etcd.leader()
        async with etcd.connect(leader) as writer, background() as nursery:
            yield Scene(etcd, writer, leader, nursery)


async def wait_value(mirror, value):
    async for _ in mirror.changes():
        if mirror.get("k") == value:
            return


@pytest.mark.parametrize(
    ("route", "transport", "fault"),
    [
        *itertools.product(["endpoints", "connections"], ["grpc", "json"], ["disk"]),
        *itertools.product(["streams"], ["grpc"], ["disk", "frozen"]),
    ],
)
async def test_a_watch_and_a_mirror_leave_a_stalled_member(autojump_clock, route, transport, fault):
    async with (
        scene_of() as scene,
        scene.connect(route, transport) as client,
        client.lease(10 if fault == "disk" else 600),  # its renewals succeed, which must not hide the stall
        client.watch("k") as watch,
        client.watch("never read"),
        client.mirror("k") as mirror,
    ):
        await trio.sleep(10.5)
        await scene.stall(fault)
        scene.choose = lambda: scene.leader
        with trio.fail_after(30):
            await wait_value(mirror, b"new")
            assert (await anext(watch)).value == b"new"
        assert not mirror.is_stale


@pytest.mark.parametrize("turn", range(3))
@pytest.mark.parametrize("is_mirror", [False, True])
async def test_a_balancer_that_keeps_choosing_the_frozen_member_only_delays_the_move(autojump_clock, is_mirror, turn):
    async with (
        scene_of() as scene,
        scene.connect("streams", "grpc") as client,
        (client.mirror if is_mirror else client.watch)("k") as follower,
    ):
        await scene.stall("frozen")
        scene.choose = itertools.islice(itertools.cycle(range(3)), turn, None).__next__
        with trio.fail_after(60):
            await (wait_value(follower, b"new") if is_mirror else anext(follower))


@pytest.mark.parametrize(
    ("route", "transport", "fault"),
    [("connections", "grpc", "disk"), ("connections", "json", "disk"), ("streams", "grpc", "frozen")],
)
async def test_a_mirror_that_cannot_move_is_stale_until_its_member_recovers(
    autojump_clock, caplog, route, transport, fault
):
    async with scene_of() as scene, scene.connect(route, transport) as root, root.namespace("k").mirror("") as mirror:
        await scene.stall(fault)
        await trio.sleep(30)
        assert mirror.is_stale
        assert mirror.seconds_since_contact >= 30
        assert "has stopped serving its watches" in caplog.text
        scene.etcd.member(scene.victim).release_disk()
        if fault == "frozen":
            await scene.etcd.resume(scene.victim)
        await trio.sleep(15)
        assert (mirror.is_stale, mirror.seconds_since_contact < 12, mirror[""]) == (False, True, b"new")


async def test_a_watch_on_a_replaced_connection_stays_until_its_member_stalls(autojump_clock):
    async with scene_of() as scene, scene.connect("connections", "grpc") as client, client.watch("k") as watch:
        victim = scene.etcd.member(scene.victim)
        scene.choose = lambda: scene.leader
        victim.stall_disk()
        with trio.move_on_after(1.5):
            await client.put("other")
        victim.release_disk()  # so both connections pass the probe
        await trio.sleep(25)
        assert (await client.put("k")).header.member_id != victim.id
        assert (await watch.next_response()).header.member_id == victim.id
        await scene.stall()
        with trio.fail_after(30):
            assert (await anext(watch)).value == b"new"


async def test_a_watch_resumes_if_a_proxy_hides_the_end_of_its_stream(autojump_clock):
    async with scene_of() as scene, scene.connect("streams", "grpc") as client, client.watch("k") as watch:
        await scene.etcd.kill(scene.victim)
        await scene.etcd.start(scene.victim)
        await scene.writer.put("k", "new")
        with trio.fail_after(30):
            assert (await anext(watch)).value == b"new"


async def test_an_expired_token_does_not_hide_a_stall(autojump_clock):
    async with scene_of(auth=True) as scene, scene.connect("endpoints", "grpc") as client, client.watch("k") as watch:
        client._channel._session.token = "expired.1"
        await trio.sleep(5)
        await scene.stall()
        with trio.fail_after(30):
            assert (await anext(watch)).value == b"new"


@pytest.mark.parametrize(("route", "transport"), [("streams", "grpc"), ("connections", "json")])
async def test_a_healthy_mirror_stays_behind_a_balancer_that_chooses_at_random(autojump_clock, route, transport):
    random = Random(1)
    async with scene_of() as scene, scene.connect(route, transport) as client, client.mirror("k") as mirror:
        await scene.etcd.pause(3 - scene.leader - scene.victim)
        scene.choose = lambda: random.randrange(3)
        for _ in range(120):
            await trio.sleep(1)
            assert (mirror.is_stale, mirror._loads) == (False, 1)


@pytest.mark.parametrize(("route", "transport"), [("streams", "grpc"), ("connections", "json")])
async def test_a_mirror_stays_until_its_member_stalls_behind_a_balancer_that_avoids_busy_members(
    autojump_clock, route, transport
):
    async with scene_of() as scene:
        scene.dial = LeastConnections(scene.dial_member, range(3)).dial
        async with scene.connect(route, transport) as client, client.watch("k") as watch, client.mirror("k") as mirror:
            await trio.sleep(60)
            assert mirror._loads == 1
            scene.victim = next(one for one in range(3) if scene.etcd.member(one).id == watch.header.member_id)
            if scene.victim == scene.leader:
                await scene.writer.call(m.MoveLeaderRequest(scene.etcd.member((scene.leader + 1) % 3).id))
            async with scene.etcd.connect((scene.victim + 1) % 3) as scene.writer:
                await scene.stall()
            with trio.fail_after(30):
                assert (await anext(watch)).value == b"new"


async def test_a_watch_leaves_each_member_only_once_if_probes_always_go_to_the_other(autojump_clock, transport):
    async def handle(call):
        if call.path == "/v3/watch":
            watches.append(await call.begin())
            header = m.ResponseHeader(member_id=1 + len(watches) % 2, revision=1)
            await call.tell(m.WatchResponse(header=header, created=True))
            await call.wait_disconnect()
        else:
            await call.read(m.MemberListRequest)
            await call.answer(m.MemberListResponse(header=m.ResponseHeader(member_id=2 - len(watches) % 2)))

    watches = []
    async with cluster_of(handle) as (client, _), client.at("one:2379").watch("k") as watch:
        with trio.move_on_after(100):
            await anext(watch)
    assert len(watches) == 3


async def test_a_watch_moves_only_once_if_probes_never_reach_its_member(autojump_clock, transport):
    async def handle(call):
        if call.path == "/v3/watch":
            watches.append(await call.begin())
            await call.tell(m.WatchResponse(header=m.ResponseHeader(member_id=1, revision=1), created=True))
            await call.wait_disconnect()
        else:
            await call.read(m.MemberListRequest)
            await call.answer(m.MemberListResponse(header=m.ResponseHeader(member_id=2)))

    watches = []
    async with cluster_of(handle) as (client, _), client.at("one:2379").watch("k") as watch:
        with trio.move_on_after(100):
            await anext(watch)
    assert len(watches) == 2


@pytest.mark.parametrize(("failures", "moves"), [((), False), ((0,), False), (range(0, 1000, 3), True)])
async def test_a_watch_behind_a_grpc_proxy_moves_only_if_probes_keep_failing(
    autojump_clock, transport, failures, moves
):
    async def handle(call):
        header = m.ResponseHeader(member_id=2)
        if call.path == "/v3/watch":
            watches.append(await call.begin())
            await call.tell(m.WatchResponse(header=m.ResponseHeader(member_id=1, revision=1), created=True))
            await call.wait_disconnect()
        elif call.path == "/v3/kv/range":
            await call.read(m.RangeRequest)
            if next(reads) in failures:
                await call.refuse(ApiError.of(ErrorKind.NO_LEADER))
            else:
                await call.answer(m.RangeResponse(header))
        else:
            await call.read(m.MemberListRequest)
            await call.answer(m.MemberListResponse(header=header, members=[m.Member(name="proxy")]))

    watches, reads = [], itertools.count()
    async with cluster_of(handle) as (client, _), client.at("one:2379").watch("k") as watch:
        with trio.move_on_after(40):
            await anext(watch)
    assert (len(watches) > 1) == moves


@pytest.mark.parametrize("transport", ["grpc", "json"])
async def test_a_large_event_arrives_on_a_slow_link(autojump_clock, transport):
    async def dial(_endpoint):
        return SlowLink(await scene.dial(), 0.5, 4096)

    async with (
        scene_of() as scene,
        connect("member:2379", open_stream=dial, transport=transport) as client,
        client.mirror("k") as mirror,
    ):
        await scene.writer.put("k", bytes(500_000))
        with trio.fail_after(100):
            while "k" not in mirror:
                assert not mirror.is_stale
                await trio.sleep(1)
        assert mirror._loads == 1
