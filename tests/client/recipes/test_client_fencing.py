"""Guards across namespaces, and the names in the errors of locks."""

import pytest

from tests.client.flavors import for_each_client
from trioetcd.api import messages as m
from trioetcd.client import LeaseLost, LockTimeout, put_op, txn_op
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize("transport", ["grpc", "json"])
@for_each_client
async def test_a_guard_holds_in_every_namespace_until_its_block_exits(flavor, etcd, transport):
    async def writes(guard):
        nested = txn_op(m.TxnRequest(compare=[guard]))
        return {
            outcome
            for view in views
            for outcome in (
                (await view.txn(compare=[guard], success=[put_op("k", "")])).succeeded,
                (await view.txn(success=[nested])).responses[0].response_txn.succeeded,
                await view.queue("q").put("", compare=[guard]),
            )
        }

    async with flavor.connect(etcd.endpoints, transport=transport) as root:
        views = [root, root.namespace("a/"), root.namespace("a/").namespace("b/"), root.namespace("c/")]
        for view in views[:3]:
            for block in (view.lock("l"), view.write_lock("w"), view.election("e").campaign()):
                async with block as held:
                    assert await writes(guard := held.guard) == {True}
                assert await writes(guard) == {False}


@for_each_client
async def test_a_timeout_names_the_holder_and_a_loss_names_the_lock(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as root:
        client = root.namespace("n/")
        for holds, waits, text in [
            (client.lock, client.lock, "held by"),
            (client.read_lock, client.write_lock, "held by"),
            (client.write_lock, client.read_lock, "held or awaited by the writer"),
        ]:
            lock = holds("billing", ttl=3600, owner="host\x1b7")
            await lock.acquire()
            with pytest.raises(LockTimeout, match=rf"the lock b'billing' is still {text} 'host\\x1b7'$"):
                await waits("billing", timeout=0).__aenter__()
            await client.delete(lock.key)
            await lock.lease.lost.wait()
            with pytest.raises(LeaseLost, match=r"^the lock b'n/billing' was lost: the key"):
                await lock.release()


async def test_an_outage_names_the_election_that_was_lost(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        with pytest.raises(LeaseLost, match=r"^a place in the election b'scheduler' was lost: the lease"):  # noqa: PT012 # it interrupts the block
            async with client.election("scheduler").campaign() as leadership:
                await etcd.kill(0)
                await leadership.lease.lost.wait()
