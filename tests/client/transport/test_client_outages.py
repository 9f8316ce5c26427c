"""What the clients report, and how long they wait, while the cluster is down or a member is frozen."""

# ruff: noqa: PT012 # the exception is raised on leaving a block

import logging
import math
import subprocess
import sys
from contextlib import suppress
from random import Random

import pytest
import trio

from tests.client.flavors import FLAVORS, for_each_client
from trioetcd.client import blocks, log
from trioetcd.client.operations import lease
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import open_client
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd

NEVER = 3600.0
"""Replaces the client's own limits, so that a wait that ignores the caller's timeout fails the test by hanging."""


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


def logged(caplog, level):
    log.flush()
    return [one.getMessage() for one in caplog.records if one.name == "trioetcd.client" and one.levelno == level]


# -- visibility


@pytest.mark.usefixtures("transport")
@pytest.mark.parametrize("size", [1, 3], ids=["no-server", "no-quorum"])
async def test_an_outage_is_logged_once_and_shows_in_the_time_since_contact(autojump_clock, caplog, size):
    async with (
        MemoryCluster(size) as cluster,
        open_client(cluster.network, [cluster.members[0].client_url], Random(0)) as client,
    ):
        caplog.set_level(logging.INFO, "trioetcd.client")
        caplog.clear()
        assert client.seconds_since_contact == math.inf
        async with client.namespace("app/").mirror("k") as mirror:
            await trio.sleep(40)
            assert (mirror.is_stale, logged(caplog, logging.WARNING)) == (False, [])
            assert max(mirror.seconds_since_contact, client.seconds_since_contact) <= 10.1
            down = cluster.members[-2:]
            for member in down:
                await member.kill()
            await trio.sleep(40)
            assert mirror.is_stale
            assert 30 < mirror.seconds_since_contact < 51
            assert 30 < client.seconds_since_contact < 51
            (warning,) = logged(caplog, logging.WARNING)
            assert f"{cluster.members[0].client_url} is unavailable" in warning
            await cluster.start_all()
            await trio.sleep(20)
            assert not mirror.is_stale
            assert mirror.seconds_since_contact <= 10.1
            assert f"{cluster.members[0].client_url} is available again" in logged(caplog, logging.INFO)


@for_each_client
async def test_a_watch_logs_an_outage_and_a_mirror_reports_it(flavor, etcd, caplog):
    async with flavor.connect(etcd.endpoints) as client, client.watch("k") as watch, client.mirror("k") as mirror:
        assert not mirror.is_stale
        assert max(mirror.seconds_since_contact, client.seconds_since_contact) < 60
        etcd.kill(0)
        while not mirror.is_stale:
            with suppress(TimeoutError):
                await flavor.within(0.05, client, lambda client: client.get("k"))
        assert len(logged(caplog, logging.WARNING)) == 1
        etcd.start(0)
        await client.get("k")
        await client.put("k", "v")
        assert (await anext(watch)).value == b"v"


async def test_a_lost_lease_is_logged(autojump_clock, caplog):
    async with MemoryCluster(1) as cluster:
        lock = cluster.client.lock("name")
        await lock.acquire()
        await cluster.client.lease_revoke(lock.lease)
        await trio.sleep(10)
        assert ["lease" in line for line in logged(caplog, logging.WARNING)] == [True]


# -- timeouts


@pytest.mark.parametrize("flavor", ["asyncio", "blocking"])
def test_a_timeout_does_not_wait_for_the_revocation_of_a_lease(flavor, etcd, monkeypatch):
    async def wait(client):
        async with client.lock("name", ttl=600):
            pytest.fail("the lock was acquired twice")

    async def revoke(*args, revoke=lease._revoke):
        with trio.CancelScope(shield=True):
            while not has_returned:  # noqa: ASYNC110 # set by another thread
                await trio.sleep(0.01)
        await revoke(*args)

    async def main():
        async with FLAVORS[flavor].connect(etcd.endpoints) as client:
            with pytest.raises(TimeoutError):
                await FLAVORS[flavor].within(0.2, client, wait)
            has_returned.append(True)

    has_returned = []
    with etcd.connect() as holder, holder.lock("name", ttl=600):
        monkeypatch.setattr(lease, "_revoke", revoke)
        FLAVORS[flavor].run(main)
        assert len(holder.leases().leases) == 1


@pytest.mark.parametrize("method", ["work", "claim"])
def test_finishing_a_queue_item_times_out_during_an_outage(etcd, method):
    with etcd.connect(retry_seconds=NEVER) as client:
        client.queue("q").put("item")
        view = client.within(60)
        with pytest.raises(TimeoutError), getattr(view.queue("q"), method)(ttl=600):
            etcd.pause(0)
            view.runner.seconds = 0.1  # a busy machine may need longer to enter the block
        etcd.resume(0)


def test_leaving_a_lock_during_an_outage_returns_at_the_timeout(etcd, monkeypatch):
    monkeypatch.setattr(blocks, "PATIENCE_SECONDS", NEVER)
    with etcd.connect() as client:
        view = client.within(60)
        with view.lock("name", ttl=600):
            etcd.pause(0)
            view.runner.seconds = 0.1
        etcd.resume(0)
        with client.lock("name"):
            assert len(client.leases().leases) == 1


def test_the_timeout_of_a_transaction_covers_all_attempts(etcd):
    def always_conflict(txn):
        txn.get("k")
        client.put("k")
        txn.put("k", "v")

    with etcd.connect() as client, pytest.raises(TimeoutError):
        client.within(2.1).transact(always_conflict)  # longer than any one backoff


async def test_short_timeouts_on_healthy_members_do_not_lead_back_to_an_isolated_member(autojump_clock):
    async with VirtualEtcd().running() as etcd:
        isolated = (await etcd.leader() + 1) % 3
        async with etcd.connect(isolated, (isolated + 1) % 3, (isolated + 2) % 3) as client:
            await client.put("k", "v")
            await etcd.partition(isolated)
            with trio.move_on_after(2):
                await client.get("k")
            for number in range(3):
                await etcd.slow_disk(number, 0.1)
            for _ in range(3):
                with trio.move_on_after(0.05) as scope:
                    await client.put("k", "v")
                assert scope.cancelled_caught
                with trio.fail_after(2):
                    await client.get("k")


# -- forks

FORKING = """
import os, signal, sys
from trioetcd.client.blocking import connect

def fork(child):
    if (pid := os.fork()) == 0:
        signal.alarm(60)
        child()
        sys.stdout.flush()
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0

def during_the_outage():
    assert (dict(mirror), mirror.is_stale) == ({"k": b"before"}, True)
    assert 0 < mirror.seconds_since_contact < 600
    assert lock.lost
    try:
        client.get("k")
    except TimeoutError:
        print("stale", flush=True)
    input()
    while mirror["k"] != b"after":
        try:
            mirror.wait_changed()
        except TimeoutError:
            pass
    assert not mirror.is_stale
    with root.lock("child"):
        assert not lock.acquire(blocking=False)

def after_the_block():
    assert mirror.is_stale and mirror["k"]

def after_closing():
    try:
        root.get("k")
    except RuntimeError as error:
        print(error)

with connect(sys.argv[1:], retry_seconds=3600) as root:
    root.put("k", "before")
    client, lock = root.within(60), root.lock("name", ttl=600)
    with client.mirror("k") as mirror, lock:
        client.runner.seconds = 0.2
        print("ready", flush=True)
        input()
        fork(during_the_outage)
    fork(after_the_block)
fork(after_closing)
"""


@pytest.mark.process
def test_a_child_that_is_forked_during_an_outage_uses_the_inherited_mirror_and_catches_up(etcd):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING, *etcd.endpoints]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "ready\n"
        etcd.kill(0)
        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "stale\n"
        etcd.start(0)
        with etcd.connect() as client:
            client.get("k")
            client.put("k", "after")
        assert process.communicate("\n")[0] == "this client is closed\n"
    assert process.returncode == 0
