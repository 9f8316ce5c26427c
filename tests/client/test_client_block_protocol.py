"""The client's blocks work with the standard library's ways to enter, leave and inspect a context manager."""

# ruff: noqa: PT012 # the exception is raised when a block exits

import asyncio
import inspect
import traceback
import unittest
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from unittest import mock

import pytest
import trio

from tests.client.blocks import BLOCKS
from tests.client.flavors import FLAVORS, for_each_client
from tests.embed.flavors import EMBED
from trioetcd.client import aio, blocking
from trioetcd.testing.server import MemoryServer

ALL_BLOCKS = [*BLOCKS.values(), lambda client: client.lock("l"), lambda client: client.read_lock("rw")]


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        with server.connect() as client:
            for _ in range(4):
                client.queue("q").put("item")
        yield server


def run_case(case):
    result = case("test").run()
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])


def test_unittest_leaves_async_blocks(etcd):
    class Case(unittest.IsolatedAsyncioTestCase):
        async def test(self):
            client = await self.enterAsyncContext(aio.connect(etcd.endpoints))
            for make in ALL_BLOCKS:
                await self.enterAsyncContext(make(client))

    run_case(Case)
    with etcd.connect() as client:
        assert client.leases().leases == []


def test_unittest_and_an_exit_stack_leave_blocking_blocks(etcd):
    class Case(unittest.TestCase):
        def test(self):
            client = self.enterContext(blocking.connect(etcd.endpoints))
            for make in ALL_BLOCKS:
                with pytest.raises(KeyError), ExitStack() as stack:
                    block = make(client)
                    assert isinstance(block, AbstractContextManager)
                    block.__enter__()
                    stack.push(block)
                    raise KeyError
                self.enterContext(make(client))

    run_case(Case)
    with etcd.connect() as client:
        assert client.leases().leases == []


@pytest.mark.parametrize("name", ["trio", "asyncio"])
def test_async_blocks_can_be_inspected_and_stacked(name, etcd):
    async def test():
        async with FLAVORS[name].connect(etcd.endpoints) as client:
            async with AsyncExitStack() as stack:
                for make in ALL_BLOCKS:
                    block = make(client)
                    assert isinstance(block, AbstractAsyncContextManager)
                    assert inspect.iscoroutinefunction(block.__aenter__)
                    assert inspect.iscoroutinefunction(block.__aexit__)
                    assert not inspect.isawaitable(block)
                    await stack.enter_async_context(block)
                    assert inspect.getmembers(block)
                    async with mock.MagicMock(spec=block):
                        pass
            assert not any(pair.lease for pair in (await client.get(b"", prefix=True)).kvs)
            assert len((await client.leases()).leases) <= 2  # `claim` and `work` leave theirs to the next block

    FLAVORS[name].run(test)
    with etcd.connect() as client:
        assert client.leases().leases == []


@for_each_client
async def test_a_client_and_the_values_of_its_blocks_can_be_inspected_and_mocked(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client, AsyncExitStack() as stack:
        values = [await stack.enter_async_context(make(client)) for make in ALL_BLOCKS]
        for value in (client, client.queue("q"), client.election("e"), *values):
            raw = getattr(value, "target", value)
            assert inspect.getmembers(raw)
            assert raw is None or isinstance(mock.Mock(spec=raw), type(raw))


async def time_out_in_trio(block):
    with trio.fail_after(60) as scope:
        async with block:
            scope.deadline = trio.current_time()
            await trio.sleep(60)  # the line that waits


async def time_out_in_asyncio(block):
    async with asyncio.timeout(60) as timeout, block:
        timeout.reschedule(0)
        await asyncio.sleep(60)  # the line that waits


@pytest.mark.parametrize(("name", "time_out"), [("trio", time_out_in_trio), ("asyncio", time_out_in_asyncio)])
def test_a_timeout_around_a_block_shows_the_line_that_waited(name, time_out, etcd, tmp_path):
    async def test():
        async with connect(etcd.endpoints) as client:
            for block in (connect(etcd.endpoints), EMBED[name](tmp_path), *(make(client) for make in ALL_BLOCKS)):
                with pytest.raises((trio.TooSlowError, TimeoutError)) as caught:
                    await time_out(block)
                if "# the line that waits" not in "".join(traceback.format_exception(caught.value)):
                    hidden.append(repr(block))

    connect, hidden = FLAVORS[name].connect, []
    FLAVORS[name].run(test)
    assert hidden == []
