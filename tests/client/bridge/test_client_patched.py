"""The clients in a process whose standard library another library has patched, and under an older anyio."""

import asyncio
import subprocess
import sys

import pytest

from tests.client.late_answers import answer_when_cancelled
from trioetcd.client.bridge import aio_runner
from trioetcd.client.bridge.thread import TrioThread

UNDER_EVENTLET = """
{before}
import eventlet
eventlet.monkey_patch({options})
from trioetcd.client import blocking
try:
    blocking.connect(["http://127.0.0.1:1"]).close()
except RuntimeError as error:
    print(error)
"""
UNDER_FREEZEGUN = """
import freezegun
{before}
from trioetcd.testing.server import MemoryServer

with MemoryServer() as server, server.connect() as client, client.lock("name", ttl=60) as lock:
    with freezegun.freeze_time("2100-01-01") as frozen:
        client.put("k", "frozen")
        frozen.tick(3600)
        client.put("k", "an hour later")
        print(lock.lost)
"""
TRIO_UNDER_FREEZEGUN = """
import freezegun, trio
from trioetcd.client import LeaseLost, connect
from trioetcd.testing.server import MemoryServer

async def main(name, wait, **options):
    async with connect(server.endpoints) as client:
        try:
            async with client.lock(name, ttl=60):
                with freezegun.freeze_time("2100-01-01", **options):
                    await wait(client)
        except LeaseLost as error:
            print(error)
        else:
            print("held")

# A client that closes does not wait to revoke a lost lease, so the next run would wait a TTL for the same lock.
with MemoryServer() as server:
    trio.run(main, "first", lambda client: client.put("k", "frozen"))
    trio.run(main, "second", lambda client: trio.sleep_forever())
    trio.run(lambda: main("third", lambda client: client.put("k", "frozen"), ignore=["trio"]))
"""


def run(script: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False, timeout=120)


@pytest.mark.process
@pytest.mark.parametrize(
    ("before", "options"),
    [("", ""), ("import trioetcd.client.blocking", ""), ("", "select=True"), ("", "thread=True")],
    ids=["worker", "preloaded", "real-threads", "real-epoll"],
)
def test_starting_under_eventlet_names_it_and_suggests_other_workers(before: str, options: str) -> None:
    done = run(UNDER_EVENTLET.format(before=before, options=options))
    assert ("eventlet has monkey-patched" in done.stdout, "gthread" in done.stdout) == (True, True), done.stderr


@pytest.mark.process
@pytest.mark.parametrize("before", ["", "freezegun.freeze_time('2001-01-01').start()"], ids=["later", "at-import"])
def test_freezegun_does_not_expire_a_held_lock(before: str) -> None:
    done = run(UNDER_FREEZEGUN.format(before=before))
    assert (done.returncode, done.stdout) == (0, "False\n"), done.stderr


@pytest.mark.process
def test_a_trio_lock_that_freezegun_expires_names_a_remedy_that_works() -> None:
    done = run(TRIO_UNDER_FREEZEGUN)
    *errors, last = done.stdout.splitlines()
    assert (['ignore=["trio"]' in error for error in errors], last) == ([True, True], "held"), done.stdout + done.stderr


@pytest.mark.parametrize(
    "message", ["Cancelled by cancel scope 7f", "Cancelled via cancel scope 7f"], ids=["4.9", "4.10"]
)
def test_a_cancellation_by_anyio_is_not_repeated_inside_a_shield(message: str) -> None:
    async def main() -> str:
        asyncio.get_running_loop().call_soon(asyncio.current_task().cancel, message)
        result = await aio_runner.Runner(thread).run(answer_when_cancelled)
        await asyncio.sleep(0.001)  # anyio would not cancel this, if it is shielded
        return result

    thread = TrioThread()
    try:
        assert asyncio.run(main()) == "came"
    finally:
        thread.stop()
