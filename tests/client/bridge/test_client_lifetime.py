"""The background thread of the blocking and asyncio clients: when it stops, and when it cannot start."""

import gc
import subprocess
import sys
import threading

import pytest
import trio

from trioetcd.client import blocking
from trioetcd.testing.server import MemoryServer


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


def connect(etcd):
    """Return a client and its thread."""
    before = set(threading.enumerate())
    client = blocking.connect(etcd.endpoints)
    (thread,) = set(threading.enumerate()) - before
    client.put("k", "v")
    return client, thread


def test_a_garbage_collected_client_warns_and_stops_its_thread(etcd):
    client, thread = connect(etcd)
    with pytest.warns(ResourceWarning, match="was not closed"):  # noqa: PT031 # either statement may free it
        del client
        gc.collect()
    thread.join(30)
    assert not thread.is_alive()


@pytest.mark.parametrize(
    "derive",
    [
        lambda client: client.namespace(""),
        lambda client: client.within(30),
        lambda client: client.within(30).queue("q"),
    ],
    ids=["namespace", "within", "queue"],
)
def test_a_client_is_not_garbage_collected_while_a_namespace_or_queue_still_uses_the_client(etcd, derive):
    client, thread = connect(etcd)
    derived = derive(client)
    del client
    gc.collect()
    derived.put("k")
    with pytest.warns(ResourceWarning):  # noqa: PT031 # either statement may free it
        del derived
        gc.collect()
    thread.join(30)
    assert not thread.is_alive()


def test_a_closed_client_emits_no_resource_warning(etcd, recwarn):
    connect(etcd)[0].close()
    gc.collect()
    assert not recwarn


@pytest.mark.timeout(20)
def test_connect_raises_the_error_when_the_background_trio_loop_fails_to_start(monkeypatch):
    def fail(*_, **__):
        raise LookupError("no loop")

    monkeypatch.setattr(trio, "run", fail)
    with pytest.raises(LookupError, match="no loop"):
        blocking.connect(["http://127.0.0.1:1"])


UNDER_GEVENT = """
import asyncio, sys
{before}
from gevent import monkey
monkey.patch_all({options})
from trioetcd.client import aio, blocking
from trioetcd.embed.blocking import embed

async def use_asyncio():
    async with aio.connect(["http://127.0.0.1:1"]): pass

def use_blocking():
    blocking.connect(["http://127.0.0.1:1"])

for start in (use_blocking, embed("data").__enter__, lambda: asyncio.run(use_asyncio())):
    try:
        start()
    except RuntimeError as error:
        print(error)
"""


@pytest.mark.process
@pytest.mark.parametrize(
    ("before", "options"),
    [("", ""), ("import trioetcd.client.blocking", ""), ("", "thread=False"), ("", "aggressive=False")],
    ids=["worker", "preloaded", "real-threads", "real-epoll"],
)
def test_starting_under_gevent_raises_an_error_that_suggests_gthread_workers(before, options, tmp_path):
    command = [sys.executable, "-c", UNDER_GEVENT.format(before=before, options=options)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60)
    assert done.stdout.count("gthread") == 3, done.stderr


def test_a_block_that_is_entered_by_hand_lasts_as_long_as_its_value():
    with MemoryServer() as server, server.connect() as client:
        mirror, watch = client.mirror("k").__enter__(), client.watch("k").__enter__()
        registration = client.register("k", "v").__enter__()
        gc.collect()
        mirror.wait_synced()
        assert mirror["k"] == next(watch).value == b"v"
        del registration
        gc.collect()
        assert next(watch).is_delete
