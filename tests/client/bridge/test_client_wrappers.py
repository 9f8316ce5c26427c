"""The generated asyncio and blocking clients: real methods, and iteration in batches."""

import inspect
import pydoc
from unittest.mock import Mock, create_autospec

import pytest

from scripts import wrappers
from tests.client.flavors import for_each_client
from trioetcd import client as trio_api
from trioetcd.client import aio, blocking, put_op
from trioetcd.client.bridge.thread import Work
from trioetcd.testing.server import MemoryServer

KEYS = [b"k/%03d" % number for number in range(100)]


@pytest.mark.parametrize("module", ["aio", "blocking"])
def test_the_generated_module_is_up_to_date(module):
    is_current = wrappers.path_of(module).read_text() == wrappers.generate(module)
    assert is_current, "the generated wrappers are out of date: run `.venv/bin/python -m scripts.wrappers`"


@pytest.mark.parametrize("module", [aio, blocking], ids=["asyncio", "blocking"])
def test_wrapper_methods_have_the_same_parameters_as_the_trio_client(module):
    for name, internal in wrappers.CLASSES.items():
        public = {one for one in dir(getattr(trio_api, name)) if not one.startswith("_")}
        assert public - set(dir(getattr(module, name))) == internal, name
        for key in public - internal:
            original, wrapper = getattr(getattr(trio_api, name), key), getattr(getattr(module, name), key)
            if inspect.isfunction(original):
                assert defaults(wrapper) == defaults(original), (name, key)
                assert inspect.iscoroutinefunction(wrapper) == (module is aio and inspect.iscoroutinefunction(original))


def defaults(function):
    return [(one.name, one.kind, one.default) for one in inspect.signature(function).parameters.values()]


def test_mocks_of_the_blocking_client_are_synchronous():
    assert not inspect.iscoroutine(Mock(spec=blocking.Client).get_value("k"))
    with pytest.raises(TypeError, match="tll"):
        create_autospec(blocking.Client, instance=True).lock("name", tll=5)


def test_wrapper_docstrings_contain_no_trio_specific_syntax():
    text = pydoc.plain(pydoc.render_doc(blocking))
    assert 'with client.lock("locks/jobs") as lock' in text
    assert [word for word in ("await", "async ", "trio.fail", "cancel scope") if word in text] == []
    assert "trio.fail" not in pydoc.render_doc(aio)


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        with server.connect() as client:
            for start in range(0, len(KEYS), 2):
                client.txn(success=[put_op(key, "") for key in KEYS[start : start + 2]])
        yield server


@pytest.fixture
def crossings(monkeypatch):
    """A list that grows with each call into a Trio thread."""
    calls = []
    monkeypatch.setattr(Work, "start", lambda work, start=Work.start: calls.append(start(work)))
    return calls


@for_each_client
async def test_a_backlog_of_watch_responses_is_delivered_as_one_batch(flavor, etcd, crossings):
    async with flavor.connect(etcd.endpoints) as root:
        client = root.namespace("live/")
        async with client.watch("k", prefix=True) as watch, client.watch("end") as end:
            for key in [*KEYS[:30], "end"]:
                await client.put(key)
            await anext(end)  # the watches share a stream, so the earlier responses have arrived
            crossings.clear()
            assert [(await anext(watch)).key for _ in range(30)] == KEYS[:30]
            assert len(crossings) <= 1


@for_each_client
async def test_stream_items_are_passed_between_threads_in_batches(flavor, etcd, crossings):
    async with flavor.connect(etcd.endpoints) as client:
        assert [pair.key async for pair in client.scan("k/", prefix=True, page_size=50)] == KEYS
        async with client.watch("k/", prefix=True, start_revision=1) as watch:
            assert [(await anext(watch)).key for _ in range(50)] == KEYS[:50]
            revisions = watch.revisions()
            assert [event.key for _ in range(25) for event in await anext(revisions)] == KEYS[50:]
    assert len(crossings) < 10


@for_each_client
async def test_concurrent_readers_of_one_scan_iterator_get_no_duplicate_or_missing_keys(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        scan, found = client.scan("k/", prefix=True, page_size=7), []

        async def read():
            found.extend([pair.key async for pair in scan])

        etcd.pause(0)  # both readers wait for the first page
        async with flavor.group() as start:
            await start(read, read)
            etcd.resume(0)
        assert sorted(found) == KEYS


@for_each_client
async def test_losing_a_lease_interrupts_a_scan_even_if_keys_are_already_buffered(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        scan = client.scan("k/", prefix=True)
        await anext(scan)
        with pytest.raises(trio_api.LeaseLost):  # noqa: PT012 # it is raised on leaving the block
            async with client.lease(2) as lease:
                await client.lease_revoke(lease)
                await lease.lost.wait()
                await anext(scan)
        assert (await anext(scan)).key == KEYS[1]
