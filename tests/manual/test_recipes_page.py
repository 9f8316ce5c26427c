"""The programs of docs/RECIPES.md and docs/CLIENT.md keep their promises after faults, and beside other programs."""

import asyncio
import math
import signal
import subprocess
import sys
import threading
import time
from contextlib import nullcontext, suppress
from itertools import pairwise
from types import SimpleNamespace

import pytest

from tests.harness.servers import REPOSITORY
from tests.manual.programs import FENCED, URL, program_under, run
from trioetcd.client import LeaseLost, LeaseNotFound, Unavailable, aio
from trioetcd.client.bridge import thread
from trioetcd.client.recipes.locks import key_queue

SECONDS_MAX = 60
REGISTER = program_under("Register and discover services")
QUEUE = program_under("Distribute work with a queue")
RETRY = program_under("Retry later, and stop cleanly")
PAYMENT = program_under("Update several keys atomically")
JOB = program_under("Run a job on one host at a time")
ELECTION = program_under("Elect a leader with a standby")
CACHE = program_under("Keep a cache up to date")
BARRIER = program_under("Pause workers with a barrier")


class Running:
    """A program in a thread. `on_print` is called with each line, at that point of the program."""

    def __init__(self, program, etcd, on_print=lambda line: None, **names):
        self.lines = []
        self._errors = []

        def record(*values):
            self.lines.append(" ".join(map(str, values)))
            on_print(self.lines[-1])

        def main():
            try:
                run(program, etcd.endpoints[0], print=record, **names)
            except Exception as error:  # noqa: BLE001 # `finish` raises it
                self._errors.append(error)

        self.thread = threading.Thread(target=main, daemon=True)  # a program that hangs must only fail its test
        self.thread.start()

    def wait_for(self, condition):
        """Wait until a condition holds, which must be before the program ends."""
        deadline = time.monotonic() + SECONDS_MAX
        while not condition():
            if not self.thread.is_alive():
                pytest.fail(f"the program ended early, with {self.finish()}")
            assert time.monotonic() < deadline, self.lines
            time.sleep(0.02)

    def finish(self):
        """Return the printed lines, or raise the program's error."""
        self.thread.join(SECONDS_MAX)
        assert not self.thread.is_alive(), f"the program hangs after {self.lines}"
        if self._errors:
            raise self._errors[0]
        return self.lines


def kill_at_first_print(program, etcd):
    dying = "import os\ndef print(*_): os.kill(os.getpid(), 9)\n" + program.replace(URL, etcd.endpoints[0])
    done = subprocess.run([sys.executable, "-c", dying], cwd=REPOSITORY, timeout=SECONDS_MAX, check=False)
    assert done.returncode == -signal.SIGKILL


def keys(client, prefix):
    return [pair.key for pair in client.scan(prefix, prefix=True)]


@pytest.fixture
def client(etcd):
    with etcd.connect() as client:
        yield client


@pytest.fixture
def skip_seconds(monkeypatch):
    """Move the clock of all clients forward, so that a long outage need not be waited for."""
    real_seconds, skipped = thread.real_seconds, []
    monkeypatch.setattr(thread, "real_seconds", lambda: real_seconds() + sum(skipped))
    return skipped.append


@pytest.mark.parametrize("program", FENCED.findall((REPOSITORY / "docs/RECIPES.md").read_text()), ids=lambda _: "")
def test_two_copies_of_a_recipe_finish(etcd, program, monkeypatch):
    monkeypatch.setattr(asyncio.SelectorEventLoop, "add_signal_handler", lambda *_: None)  # it needs the main thread
    copies = [Running(program, etcd) for _ in range(2)]
    assert [line for copy in copies for line in copy.finish()]


def test_a_killed_instance_disappears_with_its_lease(etcd, client):
    kill_at_first_print(REGISTER, etcd)
    assert keys(client, "services/") == [b"services/web/7"]
    etcd.advance(11)
    assert keys(client, "services/") == []


def test_workers_outlast_a_lost_response(etcd, client):
    has_failed = threading.Event()

    def lose_a_response(line):
        """Repeat until it is that of a removal, because the client recovers from a lost claim by itself."""
        if "continues after" in line:
            has_failed.set()
        elif not has_failed.is_set():
            etcd.lose_response()

    lines = Running(QUEUE, etcd, lose_a_response).finish()
    assert has_failed.is_set()
    assert {line[-1] for line in lines if " sends " in line} == set("012345")
    assert keys(client, "app/mails/") == []


def test_the_next_workers_finish_the_items_of_killed_ones(etcd, client):
    kill_at_first_print(QUEUE, etcd)
    etcd.advance(11)
    assert len(Running(QUEUE, etcd).finish()) == 12
    assert keys(client, "app/mails/") == []


@pytest.mark.etcd(size=1)
async def test_a_failing_order_is_retried_ever_later_and_then_set_aside(virtual_etcd_aio):
    async def fail():
        raise ConnectionError

    async def send(_):
        times.append(time.time())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(fail())

    times = []
    worker = virtual_etcd_aio.spawn(as_service(send), "worker")
    await virtual_etcd_aio.advance(600)
    worker.terminate()
    await worker.wait()
    assert [int(math.log2(later - earlier)) for earlier, later in pairwise(times)] == [*range(1, 8)]
    async with virtual_etcd_aio.connect() as client:
        assert [(pair.key[:18], pair.value) async for pair in client.scan("", prefix=True)] == [
            (b"app/failed-orders/", b"7")
        ]


@pytest.mark.etcd(size=1)
async def test_a_worker_finishes_its_order_after_sigterm(virtual_etcd_aio):
    worker = virtual_etcd_aio.spawn(as_service(lambda _: asyncio.sleep(5)), "worker")
    await asyncio.sleep(2)
    worker.terminate()
    await worker.wait()
    async with virtual_etcd_aio.connect() as client:
        assert [pair.key async for pair in client.scan("", prefix=True)] == [b"app/sent/7"]


def as_service(send):
    names = {"__name__": __name__}
    exec(RETRY.removesuffix("asyncio.run(main())\n").replace("timeout=0", ""), names)
    names["send"] = send
    return names["main"]


def test_a_payment_that_is_repeated_after_a_lost_response_is_made_once(etcd, client):
    etcd.lose_response()
    with pytest.raises(Unavailable):
        Running(PAYMENT, etcd).finish()
    assert Running(PAYMENT, etcd).finish() == ["new balance: 99"]
    assert client.get_value("accounts/2") == b"101"


def test_a_job_fails_if_its_lock_ends_just_before_the_write(etcd, client, monkeypatch):
    def put_too_late(*arguments, put=aio.Transaction.put):
        client.delete("nightly-report/", prefix=True)
        put(*arguments)

    monkeypatch.setattr(aio.Transaction, "put", put_too_late)
    monkeypatch.setattr(key_queue, "abandon_if_deleted", lambda *_, **__: nullcontext())  # the holder notices too late
    with pytest.raises(LeaseLost, match="the transaction was not committed"):
        Running(JOB, etcd).finish()
    assert client.get_value("last-report") is None


@pytest.mark.parametrize(
    ("program", "name"), [(JOB, "nightly-report/"), (ELECTION, "scheduler/")], ids=["job", "leader"]
)
def test_another_host_takes_over_from_a_killed_one(etcd, client, program, name):
    kill_at_first_print(program, etcd)
    dead = {pair.key: pair.lease for pair in client.scan(name, prefix=True)}
    successor = Running(program, etcd)
    successor.wait_for(lambda: set(keys(client, name)) - dead.keys() or successor.lines)
    for lease in dead.values():
        with suppress(LeaseNotFound):  # on a busy machine, it has expired
            client.lease_revoke(lease)
    assert all(line == "reported" or "is the leader" in line for line in successor.finish())
    assert successor.lines


@pytest.mark.parametrize("errors", [2, 4], ids=["longer than the lease", "longer than the retries"])
def test_standbys_lead_after_an_outage(etcd, client, skip_seconds, errors):
    leader = client.lease_grant(600).ID
    client.put(f"scheduler/{leader:x}", "host-0", lease=leader)
    hosts = Running(ELECTION, etcd)
    hosts.wait_for(lambda: len(keys(client, "scheduler/")) == 3)
    etcd.kill(0)

    def have_failed():
        skip_seconds(1)
        return sum("campaigns again" in line for line in hosts.lines) >= errors

    hosts.wait_for(have_failed)
    etcd.start(0)
    with etcd.connect() as reconnected:
        reconnected.lease_revoke(leader)
    assert sorted(line.split()[0] for line in hosts.finish() if "is the leader" in line) == ["host-1", "host-2"]


def test_the_cache_has_earlier_keys_and_misses_no_write_around_a_compaction(etcd, client, monkeypatch):
    watch, starts = aio.Client.watch, []
    shared = SimpleNamespace(cache={}, is_done=threading.Event())

    def watch_late(self, *arguments, **options):
        """Write between each read and its watch, and compact the first time."""
        starts.append(f"users/late-{len(starts)}")
        client.put(starts[-1], "late")
        if len(starts) == 1:
            client.delete("users/deleted")
            client.put("other")
            etcd.compact()
        return watch(self, *arguments, **options)

    async def rest_of_program(cache):
        shared.cache = cache
        await asyncio.to_thread(shared.is_done.wait, SECONDS_MAX)

    for key in ("users/earlier", "users/deleted"):
        client.put(key, "earlier")
    monkeypatch.setattr(aio.Client, "watch", watch_late)
    program = Running(CACHE.replace("asyncio.sleep(0.5)", "rest(cache)"), etcd, rest=rest_of_program)
    expected = {b"users/1", b"users/earlier", b"users/late-0", b"users/late-1"}
    try:
        program.wait_for(lambda: set(shared.cache) == expected)
        client.delete("users/earlier")
        program.wait_for(lambda: set(shared.cache) == expected - {b"users/earlier"})
    finally:
        shared.is_done.set()
    program.finish()


def test_a_restarted_holder_waits_for_the_barrier_of_its_killed_predecessor(etcd, client):
    kill_at_first_print(BARRIER, etcd)
    barrier = client.get("maintenance").kvs[0].lease
    for lease in client.leases().leases:
        if barrier != lease.ID:  # the leases of one process end at different times
            client.lease_revoke(lease.ID)
    holder = Running(BARRIER, etcd)
    holder.wait_for(lambda: keys(client, "maintainer/") or holder.lines)
    holder.thread.join(0.3)
    with suppress(LeaseNotFound):  # on a busy machine, it has expired
        client.lease_revoke(barrier)
    assert sorted(holder.finish()) == ["worker-1 continues", "worker-2 continues", "workers are paused"]


def test_the_mirror_example_shows_its_write_over_an_earlier_value(etcd, client, monkeypatch):
    delayed = []

    async def put_late(self, *arguments):
        """A mirror may lag by any time, so the write arrives only after the first report."""
        delayed.append(arguments)

    client.put("service/color", "red")
    monkeypatch.setattr(aio.Client, "put", put_late)
    program = Running(program_under("Live configuration", "CLIENT.md"), etcd, lambda _: client.put(*delayed[0]))
    assert program.finish()[-1].startswith("b'blue'")


def test_the_observer_example_reports_itself_after_an_earlier_leader(etcd, client):
    with client.election("scheduler").campaign("host-0"):
        program = Running(program_under("Elections", "CLIENT.md"), etcd)
        program.wait_for(lambda: len(keys(client, "scheduler/")) == 2)
    assert program.finish() == ["b'host-0'", "b'host-1'", "b'host-1, ready'"]
