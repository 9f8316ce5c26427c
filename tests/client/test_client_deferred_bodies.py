"""A block refuses to decorate a function whose body would run after the block has exited."""

import asyncio
import inspect
import itertools
import types
from contextlib import asynccontextmanager, contextmanager
from functools import partial, wraps

import pytest

from tests.client.flavors import FLAVORS, for_each_client
from trioetcd.testing.server import MemoryServer


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


def blocks_of(client):
    """A lock and the other blocks have their own `__call__`."""
    return [getattr(block, "target", block) for block in (client.lock("l"), client.register("l"))]


async def call(function):
    return await function() if inspect.iscoroutinefunction(function) else function()


def generator():
    yield pytest.fail("the body has started")


async def async_generator():
    yield pytest.fail("the body has started")


async def coroutine():
    pytest.fail("the body has started")


@types.coroutine
def generator_coroutine():
    yield


class Job:
    async def __call__(self):
        pytest.fail("the body has started")


def hide(function):
    return lambda: function()  # noqa: PLW0108 # a decorator without `wraps`


def hide_in_coroutine(function):
    async def wrapper():
        return function()

    return wrapper


def wrap(function, convert=lambda result: result):
    return wraps(function)(lambda: convert(function()))


@pytest.mark.parametrize("function", [coroutine, async_generator, generator_coroutine, Job(), partial(Job().__call__)])
def test_the_blocking_client_refuses_async_functions_and_names_the_other_clients(etcd, function):
    with etcd.connect() as client:
        for block in blocks_of(client):
            with pytest.raises(TypeError, match=r"`trioetcd\.client\.aio` under asyncio"):
                block(function)


@for_each_client
async def test_a_generator_is_refused(flavor, etcd):
    remedy = "a `with` statement in" if flavor is FLAVORS["blocking"] else "define the generator with `async def`"
    async with flavor.connect(etcd.endpoints) as client:
        for block in blocks_of(client):
            with pytest.raises(TypeError, match=remedy):
                block(generator)


@for_each_client
async def test_a_hidden_generator_raises_and_leaves_the_block(flavor, etcd):
    functions = [
        *(cover(function) for cover in (wrap, hide) for function in (generator, async_generator)),
        *(contextmanager(generator), asynccontextmanager(async_generator), hide(contextmanager(generator))),
        wrap(generator, lambda items: (item for item in items)),
        wrap(generator, lambda items: itertools.islice(items, 10)),
    ]
    if flavor is not FLAVORS["blocking"]:
        functions += [hide_in_coroutine(generator), hide_in_coroutine(coroutine)]
    async with flavor.connect(etcd.endpoints) as client:
        for block, function in itertools.product(blocks_of(client), functions):
            with pytest.raises(TypeError, match="would run after the block has exited"):
                await call(block(function))
        assert await client.lock("l").acquire(timeout=20)


def test_a_hidden_coroutine_raises_in_the_blocking_client(etcd):
    async def main():
        for block in blocks_of(client):
            for function in (wrap(coroutine), hide(coroutine), wrap(asyncio.Event().wait, asyncio.create_task)):
                with pytest.raises(TypeError, match="would run after the block has exited"):
                    block(function)()

    with etcd.connect() as client:
        asyncio.run(main())


@for_each_client
async def test_a_body_that_has_run_inside_the_block_is_not_refused(flavor, etcd):
    def items():
        yield observer.get("l", prefix=True).count

    async def count():
        return [*items()]

    functions = [wrap(items, list), lambda: iter([*items()]), lambda: (item for item in [*items()])]
    functions.append(wrap(count, asyncio.run) if flavor is FLAVORS["blocking"] else hide(count))
    with etcd.connect() as observer:
        async with flavor.connect(etcd.endpoints) as client:
            for block, function in itertools.product(blocks_of(client), functions):
                assert [*await call(block(function))] == [1]
