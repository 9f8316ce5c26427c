"""The spare connection, which lets renewals fail over while new connections cannot be opened."""

import logging
import socket
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import pytest
import trio

from tests.harness.secured import Secured
from tests.harness.servers import cluster_of, running
from tests.net.sockets.name_server import NameServer
from trioetcd.api import messages as m
from trioetcd.client import Tls, blocking, connect
from trioetcd.client.operations.lease import keep_existing
from trioetcd.testing.cluster import MemoryCluster

FIRST, SPARE = "dial 1", "dial 2"


class Dials:
    """Dials a cluster's members, with the leader last, so that the loss of another causes no election."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.members = sorted(cluster.members, key=lambda member: member is cluster.leader)
        self.urls = [member.client_url for member in self.members]
        self.dialed, self.connected, self.refusing = [], [], []  # the numbers of members
        self.fail = None

    async def open_stream(self, endpoint):
        number = self.urls.index(endpoint.url)
        self.dialed.append(number)
        host = f"dial {len(self.dialed)}"  # so that faults can affect one connection
        if self.fail is not None:
            await self.fail()
        if number in self.refusing:
            raise ConnectionRefusedError
        stream = await self.cluster.network.dial(host, endpoint.url)
        stream.aclose = partial(self._close, number, stream.aclose)
        self.connected.append(number)
        return stream

    async def _close(self, number, close):
        self.connected.remove(number)
        await close()


@asynccontextmanager
async def client_of_three(endpoints=3, transport="grpc"):
    async with MemoryCluster(3) as cluster:
        dials = Dials(cluster)
        async with connect(
            dials.urls[:endpoints], open_stream=dials.open_stream, random=Random(1), transport=transport
        ) as client:
            yield client, dials


async def fail_lookup():
    raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")


@pytest.mark.parametrize("fail", [fail_lookup, trio.sleep_forever])
@pytest.mark.parametrize("fault", ["kill", "partition"])
async def test_a_lock_outlasts_its_member_during_a_dns_outage(autojump_clock, fail, fault):
    async with client_of_three() as (client, dials), client.namespace("app/").lock("job", ttl=6) as lock:
        await trio.sleep(3)
        dials.fail = fail
        if fault == "kill":
            await dials.members[0].kill()
        else:
            dials.cluster.network.pause(FIRST)
        await trio.sleep(20)
        assert not lock.lost
        assert (await dials.cluster.client.get("app/job/", prefix=True)).count == 1


async def test_the_lease_of_another_owner_outlasts_a_member_during_a_dns_outage(autojump_clock):
    async with client_of_three() as (client, dials):
        lease = await client.lease_grant(6)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_existing, client._channel, lease.ID, lambda _: None)
            await trio.sleep(1)
            dials.fail = fail_lookup
            await dials.members[0].kill()
            await trio.sleep(15)
            nursery.cancel_scope.cancel()
        assert (await client.lease_keep_alive(lease.ID)).TTL == 6


@pytest.mark.parametrize("transport", ["grpc", "json"])
async def test_a_client_without_renewals_opens_no_extra_connection(autojump_clock, transport):
    async with client_of_three(transport=transport) as (client, dials):
        async with client.lock("brief"):
            await client.put("k", "v", ttl=60)
        async with client.watch("k"):
            await trio.sleep(15)
        assert set(dials.dialed) == {0}
        assert transport == "json" or dials.dialed == [0]


async def test_all_leases_share_one_spare_which_closes_with_the_last(autojump_clock):
    async with client_of_three() as (client, dials):
        async with client.lease(3):
            async with client.lease(6), client.namespace("a/").lease(3):
                await trio.sleep(25)
            await trio.sleep(0.1)
            assert dials.connected == dials.dialed == [0, 1]
        await trio.sleep(0.1)
        assert dials.connected == [0]


async def test_a_spare_that_calls_have_moved_to_stays_open_and_another_replaces_it(autojump_clock):
    async with client_of_three() as (client, dials):
        async with client.lease(3):
            await trio.sleep(2)
            await dials.members[0].kill()
            await trio.sleep(12)
            assert (dials.connected, dials.dialed.count(1)) == ([1, 2], 1)
        await trio.sleep(0.1)
        assert dials.connected == [1]


async def test_a_dial_that_is_pending_when_the_lease_ends_leaves_no_connection(autojump_clock):
    async with client_of_three() as (client, dials):
        async with client.lease(3):
            dials.fail = partial(trio.sleep, 1)
            await trio.sleep(1.5)
        await trio.sleep(5)
        assert (dials.dialed, dials.connected) == ([0, 1], [0])


async def test_the_spare_avoids_a_member_that_is_down_and_gets_the_next_renewal(autojump_clock):
    async with client_of_three() as (client, dials), client.lease(3):
        await trio.sleep(2)
        dials.refusing.append(1)
        dials.cluster.network.drop_connections(SPARE, dials.members[1].name)
        await trio.sleep(12)
        assert dials.connected == [0, 2]
        dials.fail = trio.sleep_forever
        await dials.members[0].kill()
        await trio.sleep(6)


async def test_a_spare_that_was_lost_silently_is_replaced(autojump_clock):
    async with client_of_three() as (client, dials), client.lease(3):
        await trio.sleep(2)
        dials.cluster.network.pause(SPARE)
        await trio.sleep(15)
        assert dials.dialed == [0, 1, 1]


async def test_a_spare_that_was_lost_silently_neither_gets_a_write_nor_delays_it_for_long(autojump_clock):
    async with client_of_three() as (client, dials), client.lease(30):
        await trio.sleep(11)
        dials.cluster.network.pause(SPARE)
        await dials.members[0].kill()
        await trio.sleep(0.1)
        with trio.fail_after(0.2):
            await client.put("k", "v")


async def test_a_distant_spare_is_used_although_the_dial_fails_first(autojump_clock):
    async with client_of_three() as (client, dials), client.lease(6), trio.open_nursery() as nursery:
        await trio.sleep(3)
        dials.fail = fail_lookup
        dials.cluster.network.pause(SPARE)
        await dials.members[0].kill()
        nursery.start_soon(client.get, "k")
        await trio.sleep(0.5)
        dials.cluster.network.resume(SPARE)
        await trio.sleep(10)


async def raise_bug():
    raise ZeroDivisionError


@pytest.mark.parametrize("fail", [fail_lookup, trio.sleep_forever, raise_bug])
async def test_a_spare_that_cannot_be_opened_is_silent_and_tried_ever_more_rarely(autojump_clock, caplog, fail):
    caplog.set_level(logging.INFO, "trioetcd.client")
    async with client_of_three(2) as (client, dials), client.lease(3):
        dials.fail = fail
        caplog.clear()
        await trio.sleep(65)
        assert dials.dialed == [0, 1, 1, 1]
        assert caplog.messages == []
        assert f"{dials.urls[1]}: no response yet" in client._channel.describe_endpoints()


async def test_successive_leases_do_not_dial_more_often(autojump_clock):
    async with client_of_three() as (client, dials):
        for _ in range(10):
            async with client.lease(3):
                await trio.sleep(1.5)
        assert dials.dialed == [0, 1, 1]


@pytest.mark.process
@pytest.mark.parametrize("kind", ["trioetcd", "etcd"])
def test_the_spare_works_with_tls_and_a_login(tmp_path, kind):
    """One member has two names, so that the test needs no election."""

    async def main():
        names = NameServer({"first": ["127.0.0.1"], "second": ["127.0.0.1"]})
        tls = Tls(ca=secured.ca, cert=secured.tls().cert, key=secured.tls().key, server_name="127.0.0.1")
        urls = [f"https://{name}:{server.client_port}" for name in names.records]
        async with connect(urls, tls=tls, credentials=("person", "secret"), dial_seconds=30) as client:
            lease = await client.lease_grant(600)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_existing, client._channel, lease.ID, lambda _: None)
                second = client._channel._links.in_order()[1]
                with trio.fail_after(60):
                    while not second.has_spare:  # noqa: ASYNC110 # no event exists
                        await trio.sleep(0.01)
                for _ in range(5):  # etcd would disconnect after as many pings
                    assert await second.check_spare()
                names.records.clear()
                await client.at(urls[1]).put("app/k", "v", lease=lease.ID)
                assert (await client.at(urls[1]).lease_keep_alive(lease.ID)).TTL == 600
                nursery.cancel_scope.cancel()

    secured, (server,) = Secured(tmp_path), cluster_of(kind, tmp_path, count=1, extra=["--bcrypt-cost=4"])
    secured.secure([server])
    with running(server):
        secured.enable_auth([server])
        with blocking.connect(server.client_url, tls=secured.tls()) as root:
            root.call(m.AuthUserAddRequest(name="person", password="secret"))
            root.call(m.AuthUserGrantRoleRequest(user="person", role="app"))
        trio.run(main)
