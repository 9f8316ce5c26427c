"""Correct uses and typical mistakes. Type checkers must report exactly the lines that end in `# mistake`."""

import asyncio
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from typing import assert_type

from trioetcd import client as trio_api
from trioetcd.api import messages as m
from trioetcd.client import aio, blocking, put_op
from trioetcd.embed import aio as embed_aio
from trioetcd.embed import blocking as embed_blocking

ENDPOINTS = ["http://127.0.0.1:2379"]


async def with_asyncio() -> None:
    async with aio.connect(ENDPOINTS) as client, embed_aio.embed("data") as embedded:
        assert_type(embedded, aio.Client)
        assert_type(await asyncio.create_task(client.put("k", "v")), m.PutResponse)
        async with client.lease(10) as lease, client.lock("name", timeout=0) as lock:
            await client.put("k", "v", lease=lease)
            await client.txn(compare=[lock.guard], success=[put_op("k", "v", lease=lock.lease)])
        async with client.mirror("k") as mirror, client.watch("k") as watch:
            assert_type(mirror.get("text"), bytes | None)
            assert_type(mirror.get("text", b""), bytes)
            assert_type("text" in mirror, bool)
            assert_type(dict(mirror), dict[str, bytes])
            assert_type([*mirror.snapshot().items()], list[tuple[str, bytes]])
            async for events in watch.revisions():
                assert_type(events, list[m.Event])

        async def read(txn: aio.Transaction) -> bytes | None:
            return await txn.get("k")

        assert_type(await client.transact(read), bytes | None)
        client.put("k", "v")  # mistake
        len(client.get("k").kvs)  # mistake
        await client.put("k", None)  # mistake
        await client.get("k", prefx=True)  # mistake
        await client.watch("k")  # mistake
        with client.lock("name"):  # mistake
            pass
        list(client.scan("k"))  # mistake
    await aio.connect(ENDPOINTS)  # mistake


async def with_trio() -> None:
    async with trio_api.connect(ENDPOINTS) as client, client.lease(10) as lease, client.mirror("k") as mirror:
        await client.put("k", "v", lease=lease)
        assert_type(mirror.get("text"), bytes | None)
        client.delete("k")  # mistake


def with_threads() -> None:
    with blocking.connect(ENDPOINTS) as client, embed_blocking.embed("data") as embedded:
        assert_type(embedded.within(2).namespace("app/"), blocking.Client)
        assert_type(client.transact(lambda txn: txn.get("k")), bytes | None)
        with client.lease(10) as lease, client.mirror("k") as mirror, client.queue("q").work() as item:
            client.put("k", item, lease=lease)
            assert_type(mirror.get("text"), bytes | None)
            assert_type(lease.lost.wait(1), bool)
            mirror["k"] = b"v"  # mistake
        with client.election("e").campaign() as leadership:
            leadership.proclaim(str(leadership.revision))
        assert_type(list(client.scan("k")), list[m.KeyValue])
        client.get_value("k").decode()  # mistake
        client.lock("name", 10)  # mistake
    blocking.connect(ENDPOINTS, credentials="root:secret")  # mistake


async def with_the_wrong_client(client: blocking.Client) -> None:
    await client.get("k")  # mistake
    async with client.lock("name"):  # mistake
        pass


def with_fields_that_servers_always_set(client: blocking.Client, event: m.Event) -> list[int]:
    client.put("k").header.revison  # noqa: B018 # mistake
    event.prev_kv.version  # noqa: B018 # mistake
    count = client.txn(success=[trio_api.get_op("k")]).responses[0].response_range.count
    return [client.put("k").header.revision, event.kv.mod_revision, count]


def with_the_checks_that_earlier_releases_needed(response: m.PutResponse, event: m.Event) -> int:
    header: m.ResponseHeader | None = response.header
    if response.header is None or event.kv is None:
        return 0
    response.header = None
    response = m.PutResponse(header=header)
    assert response.header is not None
    return response.header.revision if m.Event(kv=None).kv else event.kv.mod_revision


async def with_reusable_locks(client: blocking.Client, async_client: aio.Client, trio_client: trio_api.Client) -> int:
    block: AbstractContextManager[blocking.Lock] = client.lock("name")
    async_block: AbstractAsyncContextManager[aio.Lock] = async_client.read_lock("name")
    trio_block: AbstractAsyncContextManager[trio_api.Lock] = trio_client.write_lock("name")
    assert_type(client.lock("name").acquire(timeout=1), bool)
    async_client.lock("name").release()  # mistake
    async with async_block, trio_block, async_client.queue("q").claim() as claim:
        assert_type(claim.attempt, int)
    with block, client.lock("name") as lock:
        return lock.revision


@dataclass
class Job:
    name: str


async def with_typed_values(client: blocking.Client, async_client: aio.Client, trio_client: trio_api.Client) -> None:
    assert_type(client.get_value("k"), bytes | None)
    assert_type(client.get_value("k", value_type=Job), Job | None)
    assert_type(await async_client.queue("q", value_type=Job).get(), Job)
    await trio_client.put("k", Job("name"))
    client.put("k", {"name": "a dictionary"})
    client.put("k", {"a set"})  # mistake
    assert_type(client.get_value("k", value_type=list[int]), list[int] | None)
    assert_type(next(client.scan("k", value_type=Job)).value, Job)
    assert_type([pair.value async for pair in trio_client.scan("k", value_type=int)], list[int])
    client.queue("q").put(Job("name"))  # mistake
    async with async_client.mirror("k", value_type=Job) as jobs, trio_client.mirror("k") as plain:
        untyped: trio_api.Mirror = plain
        assert_type((jobs["k"], untyped.get("k")), tuple[Job, bytes | None])
    with client.queue("q", value_type=Job).claim() as claim:
        assert_type(claim.value, Job)
