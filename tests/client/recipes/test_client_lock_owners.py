"""The value of a lock's key says who holds it."""

import os
import socket
import subprocess
import sys

import pytest

from tests.client.flavors import decorating, for_each_client
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd

FORK = """
import os, sys
from trioetcd.client.blocking import connect
with connect(sys.argv[1]) as client:
    lock = client.lock("forked")
    if (child := os.fork()) == 0:
        with lock:
            print(client.get_value(lock.key).decode(), flush=True)
        os._exit(0)
    os.wait()
    print(child)
"""


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize("method", ["lock", "read_lock", "write_lock"])
@for_each_client
async def test_a_lock_stores_its_host_and_process_or_the_given_owner(flavor, etcd, method):
    async def stored():
        return [pair.value for pair in (await client.get("n/l/", prefix=True)).kvs]

    default = f"{socket.gethostname()} pid {os.getpid()}".encode()
    async with flavor.connect(etcd.endpoints) as client:
        make = getattr(client.namespace("n/"), method)
        for owner, expected in [(None, default), ("job é", "job é (limit 1)".encode()), (b"", b"")]:
            async with (lock := make("l", owner=owner)):
                assert await stored() == [expected]
            await lock.acquire()
            assert await stored() == [expected]
            await lock.release()
            assert await decorating(lock)(stored)() == [expected]
        with pytest.raises(TypeError):
            make("l", owner=7)


async def test_a_simulation_does_not_depend_on_the_host_or_the_process(autojump_clock):
    async with (etcd := VirtualEtcd(1)).running(), etcd.connect() as client, client.namespace("n/").lock("l"):
        assert [pair.value for pair in (await client.get("n/", prefix=True)).kvs] == [b"simulation (limit 1)"]


@pytest.mark.process
def test_a_forked_child_stores_its_own_process_id(etcd):
    command = [sys.executable, "-c", FORK, etcd.endpoints[0]]
    owner, child = subprocess.check_output(command, text=True, timeout=60).splitlines()
    assert owner == f"{socket.gethostname()} pid {child}"
