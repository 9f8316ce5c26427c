"""`lose_response`: a write is applied once, and its client gets a broken connection."""

import asyncio
from contextlib import closing
from http.client import HTTPConnection

import aetcd
import etcd3gw
import grpc
import pytest
import trio
from etcd3gw.exceptions import ConnectionFailedError

from tests.client.flavors import FLAVORS
from tests.harness.seeds import drawn_seeds
from trioetcd.client import EtcdError, Unavailable, put_op
from trioetcd.scheduling.slicing import SLICE_SIZE
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd

WRITES = {
    "put": lambda client, _: client.put("k"),
    "txn": lambda client, _: client.txn(success=[put_op("k", "")]),
    "delete": lambda client, _: client.delete("k", prefix=True),
    "revoke": lambda client, lease: client.lease_revoke(lease),
}


@pytest.mark.parametrize("seed", [*range(4), *drawn_seeds()])
def test_a_write_is_applied_once_while_leases_expire(seed):
    async def main():
        async with VirtualEtcd(seed=seed).running() as etcd:
            random = etcd.random
            async with etcd.connect(random.randrange(3), transport=random.choice(("grpc", "json"))) as client:
                for ttl in (2, 3, 4, 5):
                    await client.put(f"expiring/{ttl}", lease=await client.lease_grant(ttl))
                await etcd.lose_response()  # a follower may not have applied the last put yet
                for number in range(3):
                    await etcd.slow_disk(number, random.choice((0, 0.01, 0.2)))
                await trio.sleep(random.uniform(3.5, 5))
                assert await client.get_value("expiring/2") is None
                with pytest.raises(Unavailable):
                    await client.put("job")
                assert (await client.get("job")).kvs[0].version == 1
                await client.put("next")
                await trio.sleep(2)
                assert (await client.get("job")).kvs[0].version == 1

    simulate(main, seed=seed)


@pytest.mark.parametrize("write", WRITES.values(), ids=list(WRITES))
async def test_only_a_change_of_keys_loses_its_response(autojump_clock, write):
    small = SLICE_SIZE._replace(deletions=2)  # large deletions are applied by another path
    async with VirtualEtcd(1, auth=True, slice_size=small).running() as etcd, etcd.connect() as client:
        lease = (await client.lease_grant(60)).ID
        for number in range(5):
            revision = (await client.put(f"k{number}", lease=lease)).header.revision
        await etcd.lose_response()
        await etcd.compact()
        await client.delete("absent")
        assert not await client.put_if_absent("k0", "")
        await client.lease_revoke((await client.lease_grant(60)).ID)
        with pytest.raises(EtcdError, match="lease not found"):
            await client.put("k", lease=1)
        with pytest.raises(Unavailable):
            await write(client, lease)
        assert (await client.put("next")).header.revision == revision + 2


async def test_the_fault_outlasts_restarts_and_catching_up_and_keeps_the_networks_hook(autojump_clock):
    async with VirtualEtcd().running() as etcd:
        etcd.cluster.network.transit = transit = lambda _source, _target, arrive: arrive()
        await etcd.kill(0)
        async with etcd.connect(await etcd.leader()) as client:
            await client.put("k")
        await etcd.kill(1)
        await etcd.kill(2)
        await etcd.lose_response()
        await etcd.cluster.start_all()
        await etcd.leader()
        await etcd.cluster.add_member()
        await etcd.cluster.wait_converged()
        async with etcd.connect(3) as client:
            with pytest.raises(Unavailable):
                await client.put("k")
            assert (await client.get("k")).kvs[0].version == 2
        assert etcd.cluster.network.transit is transit


@pytest.fixture(scope="module", params=[False, True], ids=["plain", "tls"])
def cluster(request):
    """A busy machine can exceed the default election timeout."""
    with MemoryServer(3, tls=request.param, heartbeat_interval=100, election_timeout=1000) as server:
        yield server


def follower_of(cluster):
    return (cluster.leader() + 1) % 3


@pytest.mark.parametrize("name", FLAVORS)
def test_our_clients_through_a_follower(cluster, name):
    async def test():
        for transport in ("grpc", "json"):
            url, key = cluster.endpoints[follower_of(cluster)], name + transport
            async with FLAVORS[name].connect(url, transport=transport, **cluster.client_options) as client:
                cluster.lose_response()
                with pytest.raises(Unavailable):
                    await client.put(key)
                assert (await client.put(key, prev_kv=True)).prev_kv.version == 1

    FLAVORS[name].run(test)


def test_etcd3gw_through_a_follower(cluster):
    tls = {"protocol": "https", "ca_cert": cluster.tls.ca} if cluster.tls else {}
    client = etcd3gw.client(cluster.host, cluster.ports[follower_of(cluster)], api_path="/v3/", **tls)
    with client.session:
        client.session.trust_env = False
        cluster.lose_response()
        with pytest.raises(ConnectionFailedError):
            client.put("gateway", "v")
        client.put("gateway", "v")
        assert client.get("gateway", metadata=True)[0][1]["version"] == "2"


@pytest.mark.parametrize("cluster", [False], indirect=True, ids=["plain"])
def test_aetcd_through_a_follower(cluster):
    async def test():
        async with aetcd.Client(cluster.host, cluster.ports[follower_of(cluster)]) as client:
            cluster.lose_response()
            with pytest.raises(aetcd.ConnectionFailedError):
                await client.put(b"aetcd", b"v")
            # grpcio can fail a call before it discards the connection, and would send the retry on that connection.
            await asyncio.wait_for(client.channel.wait_for_state_change(grpc.ChannelConnectivity.READY), 30)
            await client.put(b"aetcd", b"v")
            assert (await client.get(b"aetcd")).version == 2

    asyncio.run(test())


def test_a_v2_write():
    def status(method, path):
        with closing(HTTPConnection(etcd.host, etcd.port, timeout=30)) as connection:
            connection.request(method, f"/v2/keys/{path}")
            return connection.getresponse().status

    with MemoryServer(enable_v2=True) as etcd:
        assert status("PUT", "expiring?value=v&ttl=60") == 201
        etcd.lose_response()
        etcd.advance(120)
        assert status("DELETE", "expiring") == 404
        with pytest.raises(ConnectionError):
            status("PUT", "k?value=v")
        assert status("DELETE", "k") == 200
