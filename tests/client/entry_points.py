"""Every way in which the Trio client sends a first request. Each function needs only an empty namespace."""

from contextlib import suppress

from trioetcd.api import messages as m
from trioetcd.client import LeaseNotFound, put_op


async def enter(block):
    async with block:
        pass


async def watch(client):
    async with client.watch("w") as events:
        await client.put("w", "v")
        assert (await anext(events)).value == b"v"


async def mirror(client):
    async with client.mirror("m") as keys:
        await keys.wait_synced()


async def scan(client):
    return [pair async for pair in client.scan("s", prefix=True)]


async def transact(client):
    async def copy(txn):
        txn.put("to", await txn.get("from") or b"")

    await client.transact(copy)


async def keep_alive(client):
    with suppress(LeaseNotFound):
        await client.lease_keep_alive(1)


async def revoke(client):
    with suppress(LeaseNotFound):
        await client.lease_revoke(1)


async def snapshot(client):
    async with client.snapshot() as chunks:
        assert [chunk async for chunk in chunks]


async def queue(client):
    await client.queue("q").put("item")
    await client.queue("q").get()


async def lock_rpc(client):
    held = await client.call(m.LockRequest(name=b"rpc"))
    await client.call(m.UnlockRequest(key=held.key))


ENTRY_POINTS = {
    "get": lambda client: client.get("k"),
    "serializable get": lambda client: client.get("k", serializable=True),
    "put": lambda client: client.put("k", "v"),
    "delete": lambda client: client.delete("k"),
    "txn": lambda client: client.txn(success=[put_op("k", "v")]),
    "scan": scan,
    "transact": transact,
    "watch": watch,
    "mirror": mirror,
    "lease": lambda client: enter(client.lease(60)),
    "keep alive": keep_alive,
    "revoke": revoke,
    "leases": lambda client: client.leases(),
    "lock": lambda client: enter(client.lock("l")),
    "campaign": lambda client: enter(client.election("e").campaign()),
    "leader": lambda client: client.election("e").leader(),
    "barrier": lambda client: client.barrier("b").wait(),
    "queue": queue,
    "register": lambda client: enter(client.register("r")),
    "lock RPC": lock_rpc,
    "snapshot": snapshot,
    "status": lambda client: client.status(),
    "members": lambda client: client.member_list(),
    "alarms": lambda client: client.call(m.AlarmRequest()),
    "hash": lambda client: client.call(m.HashRequest()),
    "users": lambda client: client.call(m.AuthUserListRequest()),
    "user": lambda client: client.call(m.AuthUserGetRequest(name="root")),
}
