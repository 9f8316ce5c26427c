"""Clients in real processes: `fork`, Ctrl-C and exit."""

import itertools
import subprocess
import sys
from types import FrameType

import pytest

from trioetcd.client import blocking
from trioetcd.testing.server import MemoryServer

FORKING = """
import os, random, signal, sys
from trioetcd.client.blocking import connect

with connect(sys.argv[1:], random=random.Random(1)) as client:
    view = client.namespace("app/").within(20)
    queue = view.queue("q")
    with client.lock("l") as lock, view.mirror("k") as mirror, client.watch("w") as watch:
        seen = mirror.revision
        child = os.fork()
        signal.alarm(30)
        if child == 0:
            assert lock.lost
            view.put("k", "from the child")
            assert mirror["k"] == b"from the child"
            with client.lease(10) as lease:
                queue.put(str(lease.id))
            try:
                next(watch)
            except RuntimeError as error:
                print(error)
            with view.watch("k", start_revision=1) as own:
                assert next(iter(own)).key == b"k"
            sys.exit()  # leaves the parent's blocks
        assert os.waitpid(child, 0)[1] == 0
        assert client.txn(compare=[lock.guard]).succeeded
        with client.lease(10) as lease:
            assert int(queue.get()) != lease.id
        mirror.wait_changed(since=seen)
        assert mirror["k"] == b"from the child"
"""


@pytest.mark.process
def test_a_forked_child_reconnects_and_does_not_release_a_lock_held_by_the_parent() -> None:
    with MemoryServer() as etcd:
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKING, *etcd.endpoints]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert "opened before fork()" in done.stdout


def get_interrupted(queue: blocking.Queue, step: int) -> tuple[bytes | None, bool]:
    """Raise KeyboardInterrupt at a chosen point among those where CPython runs signal handlers."""
    steps, fired = itertools.count(), []

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        is_generator = frame.f_code.co_name == "<genexpr>"  # closing one reports a call, and runs no handlers
        if event in ("call", "c_return") and not is_generator and next(steps) == step:
            fired.append(step)
            raise KeyboardInterrupt

    item = None
    try:
        sys.setprofile(interrupt)
        item = queue.get()
    except KeyboardInterrupt:
        assert fired
    finally:
        sys.setprofile(None)
    return item, bool(fired)


def test_ctrl_c_at_any_point_of_queue_get_loses_no_item() -> None:
    with MemoryServer() as etcd, etcd.connect() as client:
        queue = client.queue("q")
        for step in itertools.count():
            queue.put("item")
            item, fired = get_interrupted(queue, step)
            if not fired:
                break
            if item is None:
                item = client.within(5).queue("q").get()
            else:
                with pytest.raises(KeyboardInterrupt):
                    client.status()
            assert (item, client.get("q/", prefix=True).count) == (b"item", 0)
        assert step > 20


NEVER_CLOSED = """
import contextlib, signal, sys
from trioetcd.client.blocking import connect

stack = contextlib.ExitStack()
stack.enter_context(connect(sys.argv[1:]).mirror("k"))
signal.alarm(20)
"""


@pytest.mark.process
def test_a_program_exits_cleanly_with_a_client_context_manager_still_open() -> None:
    with MemoryServer() as etcd:
        command = [sys.executable, "-c", NEVER_CLOSED, *etcd.endpoints]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.process
def test_a_cli_write_skips_an_endpoint_that_closes_every_new_connection() -> None:
    with MemoryServer(3) as etcd:
        etcd.kill(0)
        etcd.leader()
        command = [sys.executable, "-m", "trioetcd", "put", "k", "v", f"--endpoints={','.join(etcd.endpoints)}"]
        assert subprocess.run(command, capture_output=True, text=True, check=False).stdout == "OK\n"
