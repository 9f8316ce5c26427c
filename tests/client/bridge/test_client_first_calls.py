"""Several threads make the first calls of a new process at the same time."""

import subprocess
import sys

import pytest

from tests.client.flavors import FLAVORS
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process

PRELUDE = """
import sys, threading
from concurrent.futures import ThreadPoolExecutor
from trioetcd.client import get_op, put_op, version_of

def run_together(function, count):
    together = threading.Barrier(count, timeout=60)
    sys.setswitchinterval(1e-5)
    with ThreadPoolExecutor(count) as pool:
        for future in [pool.submit(function, str(number), together) for number in range(count)]:
            future.result()

def txn_of(key):
    return {"compare": [version_of(key) == 0], "success": [put_op(key, key), get_op(key)]}
"""
CLIENTS = """
from functools import partial
from tests.client.flavors import FLAVORS

flavor, transport, endpoint = FLAVORS[sys.argv[1]], *sys.argv[2:]

async def first_calls(key, together):
    async with flavor.connect([endpoint], transport=transport) as client:
        together.wait()
        assert (await client.txn(**txn_of(key))).succeeded
        async with client.watch(key, start_revision=1) as watch, client.lock(key):
            assert (await anext(watch)).value == key.encode()

run_together(lambda *arguments: flavor.run(partial(first_calls, *arguments)), 4)
"""
EMBEDS = """
from trioetcd.embed.blocking import embed

def first_calls(key, together):
    together.wait()
    with embed(key) as client:
        assert client.txn(**txn_of(key)).succeeded
        assert client.get_value(key) == key.encode()

run_together(first_calls, 2)
"""


@pytest.mark.parametrize("transport", ["grpc", "json"])
@pytest.mark.parametrize("flavor", FLAVORS)
def test_threads_can_make_their_first_calls_concurrently(flavor, transport, pytestconfig):
    with MemoryServer() as etcd:
        command = [sys.executable, "-c", PRELUDE + CLIENTS, flavor, transport, etcd.endpoints[0]]
        subprocess.run(command, cwd=pytestconfig.rootpath, check=True)


def test_two_embedded_members_can_start_concurrently(tmp_path):
    subprocess.run([sys.executable, "-c", PRELUDE + EMBEDS], cwd=tmp_path, check=True)
