"""The fixtures in a test that also has other threads and processes."""

import subprocess
import sys

import pytest
import trio

from trioetcd.testing.server import MemoryServer
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd


def test_a_seed_repeats_its_run_whatever_other_event_loops_do() -> None:
    async def run(calls: int) -> tuple[list[bytes], str]:
        async with VirtualEtcd().running() as etcd, etcd.connect() as client:
            async with trio.open_nursery() as nursery:
                for number in range(10):
                    nursery.start_soon(client.put, str(number))
                for _ in range(calls):
                    neighbor.put("k")
            written = sorted((await client.get("", prefix=True)).kvs, key=lambda kv: kv.mod_revision)
            await etcd.kill(await etcd.leader())
            await etcd.leader()
            return [kv.key for kv in written], etcd.logs()

    alone = simulate(run, 0)
    with MemoryServer() as server, server.connect() as neighbor:
        assert simulate(run, 5) == alone


FORKING = """
import os
from http.client import HTTPConnection
from trioetcd.testing.server import MemoryServer

def lose_response():
    etcd.lose_response()
    connection.request("POST", "/v3/kv/put", '{"key": "aw=="}')

reader, writer = os.pipe()
with MemoryServer() as etcd:
    for fault in (etcd.cut_connections, lose_response, lambda: etcd.kill(0)):
        connection = HTTPConnection(etcd.host, etcd.port, timeout=20)
        connection.request("GET", "/version")
        connection.getresponse().read()
        if os.fork() == 0:
            os.close(writer)
            os.read(reader, 1)  # until the parent exits
            os._exit(0)
        fault()
        assert connection.sock.recv(1) == b""
"""


@pytest.mark.process
def test_faults_reach_a_client_after_a_fork() -> None:
    subprocess.run([sys.executable, "-c", FORKING], check=True)
