"""Leases expire while the client's machine is suspended. The TTLs are so long that no other cause can end them."""

import shlex
import signal
import subprocess
import sys
import time

import pytest
import trio

from tests.client.flavors import for_each_client
from tests.client.operations.suspend import suspend
from tests.harness.servers import REPOSITORY
from trioetcd.client import LeaseLost, connect
from trioetcd.client.operations.lease import keep_existing
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.server import MemoryServer

TTL = 3000
COMMAND = """
import signal, sys, pytest, trio
from tests.client.operations.suspend import suspend
from trioetcd.cli import main

def suspend_between_steps(*_):
    trio.lowlevel.current_trio_token().run_sync_soon(suspend, pytest.MonkeyPatch(), 4000)

signal.signal(signal.SIGUSR1, suspend_between_steps)
main(sys.argv[1:])
"""


@pytest.fixture(scope="module")
def server():
    with MemoryServer() as running:
        yield running


@for_each_client
async def test_a_lock_is_lost_as_soon_as_the_machine_resumes(flavor, server, monkeypatch):
    seen = []
    async with flavor.connect(server.endpoints) as client:
        with pytest.raises(LeaseLost, match=r"this program stalled .* suspended"):  # noqa: PT012 # the exit raises
            async with client.lock(f"lost/{type(flavor).__name__}", ttl=TTL) as lock:
                await client.get("k")
                suspend(monkeypatch, TTL * 0.6)
                seen.append(lock.lost)
                suspend(monkeypatch, TTL * 1.1)
                seen.append(lock.lost)
    assert seen == [False, True]


async def test_a_sleeping_block_is_cancelled_after_a_resume(server, monkeypatch):
    async with connect(server.endpoints) as client:
        for _ in range(2):  # the second lease starts after a suspend, and after the polling has ended
            with trio.fail_after(60), pytest.raises(LeaseLost):  # noqa: PT012 # the exit raises
                async with client.lease(TTL) as lease:
                    await client.get("k")
                    assert not lease.is_lost
                    suspend(monkeypatch, TTL)
                    await trio.sleep_forever()
            await trio.sleep(1.1)


async def test_a_renewal_that_became_due_during_a_suspend_is_sent(server, monkeypatch):
    send, renewals = trio.open_memory_channel(2)
    async with connect(server.endpoints) as client, trio.open_nursery() as nursery:
        nursery.start_soon(keep_existing, client._channel, (await client.lease_grant(TTL)).ID, send.send_nowait)
        await renewals.receive()
        suspend(monkeypatch, TTL / 2)
        with trio.fail_after(60):
            assert (await renewals.receive()).TTL == TTL
        nursery.cancel_scope.cancel()


async def test_a_suspend_does_not_affect_a_simulation(autojump_clock, monkeypatch):
    async with MemoryCluster(1) as cluster, cluster.client.lease(6) as lease:
        suspend(monkeypatch, TTL)
        await trio.sleep(3)
        assert not lease.is_lost


async def test_the_clocks_of_macos_count_a_suspend(server, monkeypatch):
    if sys.platform != "darwin":
        monkeypatch.setattr("tests.client.operations.suspend._RUNNING", ["CLOCK_MONOTONIC_RAW"])
        monkeypatch.setattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC, raising=False)
        monkeypatch.delattr(time, "CLOCK_BOOTTIME")
    async with connect(server.endpoints) as client:
        with pytest.raises(LeaseLost):
            async with client.lease(TTL):
                suspend(monkeypatch, TTL)


@pytest.mark.process
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (f"lock --ttl={TTL} job", "session expired"),
        (f"lock --ttl={TTL} command -- sh -c 'echo started; exec sleep 600'", "session expired"),
        ("elect leader me", "session expired"),
        ("lease keep-alive {lease:x}", f"no renewal succeeded for {TTL} s"),
    ],
)
def test_a_command_ends_after_a_resume(server, words, message):
    with server.connect() as client:
        arguments = shlex.split(words.format(lease=client.lease_grant(TTL).ID))
    command = [sys.executable, "-c", COMMAND, f"--endpoints={server.endpoints[0]}", *arguments]
    with subprocess.Popen(
        command, cwd=REPOSITORY, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            assert process.stdout.readline(), process.stderr.read()
            process.send_signal(signal.SIGUSR1)
            assert message in process.communicate(timeout=60)[1]
        finally:
            process.terminate()
