"""Context managers that are used without their `with` statement."""

import gc
import inspect
import re
from contextlib import AbstractAsyncContextManager
from functools import partial

import pytest
from anyio.from_thread import start_blocking_portal

from scripts import wrappers
from tests.client.blocks import BLOCKS
from tests.client.flavors import FLAVORS, for_each_client
from trioetcd import embed
from trioetcd.client import aio
from trioetcd.embed import aio as embed_aio
from trioetcd.embed import blocking as embed_blocking
from trioetcd.testing.server import MemoryServer

USES = [iter, next, len, dict, lambda one: one.id, lambda one: one["k"], lambda one: "k" in one]


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


def is_async(flavor):
    return flavor is not FLAVORS["blocking"]


def advice(flavor, item):
    return re.escape(f"write `{'async ' * is_async(flavor)}with {item}:`")


def test_every_block_is_listed():
    assert {item.partition("(")[0] for item in BLOCKS} == {
        f"{owner.lower()}.{name}"
        for owner in wrappers.CLASSES
        for name, method in inspect.getmembers(getattr(aio, owner), inspect.isfunction)
        if not name.startswith("_") and "ContextManager" in str(inspect.signature(method).return_annotation)
    }


@for_each_client
async def test_a_dropped_block_warns_once_at_the_callers_line(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        for item, make in BLOCKS.items():
            with pytest.warns(RuntimeWarning, match=f"never entered.*{advice(flavor, item)}") as caught:
                make(client)
            assert [one.filename for one in caught] == [__file__]


@pytest.mark.parametrize(
    "function", [FLAVORS["trio"].connect, aio.connect, embed.embed, embed_aio.embed, embed_blocking.embed]
)
def test_a_client_that_is_never_opened_warns(function):
    with pytest.warns(RuntimeWarning, match=rf"with {function.__name__}\(\.\.\.\) as client:"):
        function("unused")


@for_each_client
async def test_a_block_in_place_of_its_value_shows_the_statement_and_can_still_be_entered(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        for item, make in BLOCKS.items():
            block = make(client)
            raw = getattr(block, "target", block)
            for use in [*USES, aiter, anext] if is_async(flavor) else USES:
                with pytest.raises((TypeError, AttributeError), match=advice(flavor, item)):
                    use(raw)
            if "lease" in item:
                with pytest.raises(TypeError, match=advice(flavor, item)):
                    await client.put("k", lease=raw)
            if "queue" in item:
                await client.queue("q").put("item")
            async with block:
                pass


@for_each_client
async def test_a_lock_in_place_of_a_held_lock_shows_both_forms(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        with pytest.raises(RuntimeError, match="`with` block, or call `acquire`"):
            _ = client.lock("l").guard


@pytest.mark.parametrize("name", ["trio", "asyncio"])
def test_an_awaited_block_fails_and_shows_the_statement(name, etcd):
    flavor = FLAVORS[name]

    async def main():
        async with flavor.connect(etcd.endpoints) as client:
            for item, make in BLOCKS.items():
                with pytest.warns(RuntimeWarning, match=advice(flavor, item)), pytest.raises(TypeError, match="await"):
                    await make(client)

    flavor.run(main)


@pytest.mark.parametrize("name", ["trio", "asyncio"])
def test_a_framework_that_awaits_every_awaitable_result_returns_a_block(name, etcd):
    with (
        start_blocking_portal(name) as portal,
        portal.wrap_async_context_manager(portal.call(FLAVORS[name].connect, etcd.endpoints)) as client,
        portal.wrap_async_context_manager(portal.call(client.lock, "l")) as lock,
    ):
        assert lock.revision > 0


@for_each_client
async def test_a_decorator_and_a_failed_entry_do_not_warn(flavor, etcd, recwarn):
    async def read():
        return await client.get_value("r")

    async with flavor.connect(etcd.endpoints) as client:
        if is_async(flavor):
            decorated = client.register("r", "v")(read)
            assert await decorated() == b"v"
        else:
            assert client.target.register("r", "v")(client.target.get_value)("r") == b"v"
    with pytest.raises(RuntimeError, match="closed"):
        await client.watch("k").__aenter__()
    gc.collect()
    assert [*recwarn] == []


@pytest.mark.parametrize("function", [aio.connect, embed_aio.embed])
async def test_the_asyncio_client_names_the_right_one_under_trio(function):
    with pytest.raises(RuntimeError, match=r"runs under Trio; import from `trioetcd\.client` instead"):
        async with function("127.0.0.1:1"):
            pass


async def test_an_open_asyncio_client_names_the_right_one_under_trio(etcd):
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(aio.connect(etcd.endpoints)) as client:
        for call in (partial(client.get, "k"), client.lock("l").acquire, client.lease(10).__aenter__):
            with pytest.raises(RuntimeError, match="runs under Trio"):
                await call()


async def test_async_with_on_the_blocking_client_shows_the_remedy(etcd):
    with etcd.connect() as client:
        for block in (client.lock("l"), client.lease(10), client):
            with pytest.raises(TypeError, match="does not support `async with`; write `with`, or use the `connect` of"):
                async with block:
                    pass
            assert not isinstance(block, AbstractAsyncContextManager)
            assert not hasattr(block, "__aenter__")
            assert not hasattr(block, "__aexit__")
            with block:
                pass
