"""An exception from a signal handler ends a blocking block, wherever in its entry or exit it is raised."""

import gc
import inspect
import itertools
import json
import sys
from contextlib import suppress
from functools import partial

import pytest

from tests.client.blocks import BLOCKS
from tests.client.flavors import PATIENCE_SECONDS
from tests.harness import installs
from tests.harness.calls import wait_for
from tests.installation.environments import NEWEST_PYTHON, PINNED, ROOT, install, run
from trioetcd.embed import StartRefused
from trioetcd.embed.blocking import embed
from trioetcd.testing.server import MemoryServer

pytestmark = [
    pytest.mark.filterwarnings("ignore:a context manager was never entered"),  # it was interrupted before that
    # Python swallows an interrupt that arrives in any finalizer.
    pytest.mark.filterwarnings(r"ignore:(?s).*signals\.Interrupt:pytest.PytestUnraisableExceptionWarning"),
]

MAKERS = {statement.split("(")[0].split(".")[1]: make for statement, make in BLOCKS.items()} | {
    "lock": lambda client: client.lock("l", ttl=600),
    "read_lock": lambda client: client.read_lock("l", ttl=600),
}


class Interrupt(BaseException):
    """Like KeyboardInterrupt, which would stop pytest."""


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.fixture
def client(etcd):
    with etcd.connect() as opened:
        yield opened


@pytest.fixture
def without_collector():
    gc.disable()
    yield
    gc.enable()
    gc.collect()


def interrupted(function, is_due):
    """Raise where Python runs handlers: as a function starts, and as a C call returns. Return the errors, unfreed."""
    errors = []

    def profile(frame, event, _):
        if event in {"call", "c_return"} and frame.f_code is not interrupted.__code__ and is_due(frame):
            errors.append(Interrupt())
            raise errors[0]

    with suppress(Interrupt):
        sys.setprofile(profile)
        try:
            function()
        finally:
            sys.setprofile(None)
    return errors


def at_step(step):
    steps = itertools.count()
    return lambda _: next(steps) == step


def at_exit(frame):
    return frame.f_code.co_name == "__exit__" and "trioetcd" in frame.f_globals["__name__"]


def in_statement(block):
    with block:
        pass


def in_failing_statement(block):
    with suppress(KeyError), block:
        raise KeyError


def in_function(block):
    block(int)()


def in_generator(block):
    def generator():
        with block:
            yield

    list(generator())


def in_coroutine(block):
    async def coroutine():
        with block:
            pass

    with suppress(StopIteration):
        coroutine().send(None)


def assert_nothing_is_held(client):
    def is_clean():
        if client.runner.thread.loop.holds.child_tasks:
            return None
        return all(not pair.lease for pair in client.get("", prefix=True).kvs) or None

    assert not client.runner.check_blocks()
    wait_for(is_clean, "the block to exit", seconds_max=PATIENCE_SECONDS, every=0.001)


@pytest.mark.parametrize("name", MAKERS)
@pytest.mark.parametrize("use", [in_statement, in_function])
def test_a_block_ends_if_a_handler_raises_as_exit_begins(client, name, use):
    client.queue("q").put("item")
    errors = interrupted(partial(use, MAKERS[name](client)), at_exit)
    assert errors
    assert_nothing_is_held(client)
    assert client.queue("q").qsize() == 1


@pytest.mark.parametrize("name", MAKERS)
@pytest.mark.parametrize("use", [in_statement, in_failing_statement, in_function, in_generator, in_coroutine])
@pytest.mark.usefixtures("without_collector")
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_each_call_of_entry_and_exit_is_interrupted_in_turn(client, name, use):
    shared = MAKERS[name](client) if "lock" in name else None
    for step in itertools.count():
        if name in {"work", "claim"} and not client.queue("q").qsize():
            client.queue("q").put("item")
        errors = interrupted(partial(use, shared or MAKERS[name](client)), at_step(step))
        assert_nothing_is_held(client)
        assert shared is None or shared.state == "free"
        if not errors:
            break
    assert step > 50


@pytest.mark.usefixtures("without_collector")
@pytest.mark.parametrize("method", ["acquire", "release"])
def test_an_interrupted_method_leaves_a_lock_that_is_free_or_can_be_released(client, method):
    lock = MAKERS["lock"](client)
    for step in itertools.count():
        if method == "release":
            lock.acquire()
        errors = interrupted(getattr(lock, method), at_step(step))
        if lock.state == "held":
            assert method == "release" or not errors
            lock.release()
        assert lock.state == "free"
        assert_nothing_is_held(client)
        if not errors:
            break
    assert step > 20


def test_a_client_closes_if_a_handler_raises_as_exit_begins(etcd, client):
    (other := etcd.connect()).lock("l", ttl=600).acquire()
    errors = interrupted(partial(in_statement, other), at_exit)
    assert errors
    assert client.lock("l").acquire(timeout=PATIENCE_SECONDS)


def test_an_embedded_member_stops_if_a_handler_raises_as_exit_begins(tmp_path):
    errors = interrupted(partial(in_statement, embed(tmp_path)), at_exit)
    assert errors
    with embed(tmp_path), pytest.raises(StartRefused):
        in_statement(embed(tmp_path))


# -- a guard never ends a block that is still in use


def test_the_collector_lets_a_generator_clean_up_under_its_lock(client):
    lock, states = client.lock("l"), []

    def generator(cycle):
        yield
        with lock:
            try:
                yield cycle
            finally:
                states.append(lock.state)

    cycle = []
    cycle.append(generator(cycle))
    next(cycle[0])
    gc.collect(0)  # the collector visits the younger statement first
    next(cycle[0])
    del cycle
    gc.collect()
    assert states == ["held"]
    assert_nothing_is_held(client)


def test_inspecting_a_lock_does_not_end_a_block_that_is_entered_by_hand(client):
    lock = client.lock("l")
    method = lock.__exit__
    assert inspect.ismethod(method)
    lock.__enter__()
    del method
    assert lock.state == "held"
    lock.__exit__(None, None, None)


@pytest.mark.parametrize("name", ["lock", "campaign"])
def test_a_refused_second_entry_does_not_end_the_first(client, name):
    with (block := MAKERS[name](client)) as held:
        with pytest.raises(RuntimeError, match=r"already"):
            in_statement(block)
        assert client.txn(compare=[held.guard]).succeeded
        assert not held.lost


# -- real signals


@pytest.mark.process
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("version", "count"), [("current", 300), ("current", 10_000), (NEWEST_PYTHON, 10_000)])
def test_blocks_under_random_signals_leave_nothing_behind(etcd, tmp_path, version, count):
    python = sys.executable
    if version != "current":
        python = install(tmp_path, *PINNED, "--requirements", ROOT / "pyproject.toml", python=installs.python(version))
    outcome = json.loads(
        run(python, "-m", "tests.client.bridge.signal_storm", etcd.endpoints[0], str(count), "0", cwd=ROOT)
    )
    print(outcome)  # noqa: T201 # shown by `-s`
    assert (outcome["blocks"], outcome["left"]) == (count, [])
    assert min(outcome["hits"]["entry"], outcome["hits"]["exit"]) > count / 20
