"""The clocks and UUIDs that a program sees on virtual time, and that everyone else keeps."""

import _thread
import asyncio
import copy
import logging
import queue
import random
import threading
import time
import uuid
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from time import monotonic
from unittest.mock import patch

import freezegun
import pytest
import time_machine
import trio

from tests.testing.projects import OURS, run_pytest
from trioetcd.testing.aio_virtual import AioVirtualEtcd

pytestmark = pytest.mark.etcd(size=1)

PAST = "2001-01-01T00:00Z"


class Timer:
    plain = time.monotonic
    static = staticmethod(time.perf_counter)

    def __init__(self, clock=time.monotonic, *, keyword=time.monotonic):
        self.clock, self.keyword = clock, keyword


@dataclass(slots=True, frozen=True)
class Stamp:
    clock: object = time.monotonic
    at: float = field(default_factory=time.monotonic)


def closure(clock):
    return lambda: clock()  # noqa: PLW0108 # the closure is the subject


TIMER, STAMP, NOW, CLOSURE = Timer(), Stamp(), datetime.now, closure(time.monotonic)
TABLE, PARTIAL = {"clock": time.monotonic}, partial(Timer, clock=time.monotonic)


def holders():
    own = (TIMER.clock, Timer().clock, Timer().keyword, TIMER.plain, TIMER.static, STAMP.clock, PARTIAL().clock)
    return [*own, TABLE["clock"], monotonic, time.monotonic, time.perf_counter]


def readings():
    in_ns = [clock() / 1e9 for clock in (time.monotonic_ns, time.perf_counter_ns, time.time_ns)]
    return [*(clock() for clock in (*holders(), CLOSURE, time.time)), Stamp().at, NOW(UTC).timestamp(), *in_ns]


def assert_advanced(first, last, seconds):
    assert all(seconds <= new - old < seconds + 0.01 for old, new in zip(first, last, strict=True))


def test_clocks_start_at_the_real_ones_and_follow_the_loop():
    async def main():
        first = readings()
        await asyncio.sleep(20)
        return first, await asyncio.to_thread(readings)

    before = readings()
    first, last = AioVirtualEtcd(1).run(main)
    assert all(old <= new for old, new in zip(before, first, strict=True))
    assert_advanced(first, last, 20)


@pytest.mark.etcd(start=PAST)
async def test_a_trio_program_has_the_same_clocks(virtual_etcd):
    first = readings()
    await trio.sleep(19.5)
    time.sleep(0.5)  # noqa: ASYNC251 # the subject of the test
    assert_advanced(first, readings(), 20)
    assert datetime.now(UTC).year == 2001
    assert random.random() == random.Random(0).random()


@pytest.mark.parametrize("ending", [KeyError, TimeoutError, KeyboardInterrupt])
def test_the_real_clocks_are_back_however_a_run_ends(ending):
    async def main():
        kept.append(time.monotonic)
        await asyncio.to_thread(time.sleep, 1)
        if ending is KeyError:
            raise KeyError
        if ending is KeyboardInterrupt:
            _thread.interrupt_main()
        await asyncio.Event().wait()

    def state():
        return holders(), time.sleep, uuid.os, asyncio.all_tasks, time_machine.escape_hatch.is_travelling()

    before, kept, began = state(), [], time.time()
    with pytest.raises(ending):
        AioVirtualEtcd(1, start=PAST).run(main, seconds=2)
    assert state() == before
    assert began <= time.time() <= datetime.now(UTC).timestamp() + 0.001
    assert time.monotonic() <= copy.deepcopy(kept[0])() <= time.monotonic()


@pytest.mark.etcd(start=PAST)
async def test_other_threads_and_real_waits_keep_real_time(virtual_etcd_aio):
    years = [datetime.now(UTC).year]
    thread = threading.Thread(target=lambda: years.append(datetime.now(UTC).year))
    thread.start()
    thread.join()
    assert years[0] == 2001 < years[1]
    with pytest.raises(queue.Empty):
        queue.Queue().get(timeout=0.01)


async def test_a_sleep_in_a_thread_delays_only_its_caller(virtual_etcd_aio):
    first = readings()
    slow = asyncio.create_task(asyncio.to_thread(lambda: time.sleep(20) or readings()))
    await asyncio.sleep(19)
    assert not slow.done()
    assert_advanced(first, await slow, 20)
    assert_advanced(first, readings(), 20)
    with pytest.raises(ValueError, match="negative"):
        await asyncio.to_thread(time.sleep, -1)


@pytest.mark.etcd(start=PAST)
@pytest.mark.parametrize("is_spawned", [False, True])
async def test_a_clock_function_may_itself_be_the_callback(is_spawned, virtual_etcd_aio):
    async def main():
        loop, first = asyncio.get_running_loop(), readings()
        assert (await asyncio.to_thread(datetime.now, UTC)).year == 2001
        await asyncio.to_thread(time.sleep, 1)
        await loop.run_in_executor(None, time.sleep, 1)
        loop.call_soon(time.sleep, 1)
        await asyncio.sleep(0)
        assert_advanced(first, readings(), 3)
        ended.set()

    ended = asyncio.Event()
    if is_spawned:
        virtual_etcd_aio.spawn(main, "app")
    else:
        await main()
    await ended.wait()


async def test_a_blocking_sleep_stops_the_loop_but_not_the_renewals(virtual_etcd_aio):
    async with virtual_etcd_aio.connect() as client, client.lock("job", ttl=3) as lock:
        timer, first = asyncio.ensure_future(asyncio.sleep(1)), readings()
        time.sleep(5)  # noqa: ASYNC251 # the subject of the test
        assert_advanced(first, readings(), 5)
        assert not timer.done()
        assert (await client.txn(compare=[lock.guard])).succeeded


async def test_a_busy_wait_ends(virtual_etcd_aio):
    end = time.monotonic() + 60
    while time.monotonic() < end:
        pass


def test_a_seed_and_a_start_repeat_times_and_ids_at_any_log_level(caplog):
    async def main():
        logging.getLogger("program").info("working")
        await asyncio.sleep(1)
        return time.time(), uuid.uuid4(), await asyncio.to_thread(uuid.uuid4)

    first = AioVirtualEtcd(1, start=PAST).run(main)
    caplog.set_level(logging.INFO)
    assert AioVirtualEtcd(1, start=PAST).run(main) == first
    assert len({*first[1:], *AioVirtualEtcd(1, seed=1).run(main)[1:], uuid.uuid4()}) == 5


@pytest.mark.etcd(real_clocks=True)
async def test_real_clocks_can_be_kept(virtual_etcd_aio):
    first = readings()
    await virtual_etcd_aio.advance(86_400)
    assert all(new - old < 86_400 for old, new in zip(first, readings(), strict=True))


@pytest.mark.parametrize("mock", [freezegun.freeze_time, partial(time_machine.travel, tick=False)])
def test_a_wall_clock_that_is_already_mocked_stays_so(mock):
    async def main():
        await asyncio.sleep(5)
        return time.time()

    etcd = AioVirtualEtcd(1)
    with mock(moment := datetime.fromisoformat(PAST)):
        expected = moment.timestamp()
        assert etcd.run(main) == expected


@pytest.mark.parametrize("real_clocks", [False, True])
def test_the_log_does_not_read_a_mocked_clock(real_clocks):
    async def main():
        await etcd.kill(0)

    etcd = AioVirtualEtcd(1, real_clocks=real_clocks)
    with patch("time.time", wraps=time.time) as mock:
        etcd.run(main)
    mock.assert_not_called()


@pytest.mark.parametrize(
    "options", [{"start": "2030-01-01"}, {"start": "soon"}, {"start": 5}, {"start": PAST, "real_clocks": True}]
)
def test_a_bad_start_is_refused(options):
    with pytest.raises(ValueError, match="start"):
        AioVirtualEtcd(1, **options)


MOCKING = """
import time
from time import monotonic
import freezegun, pytest

pytestmark = pytest.mark.etcd(size=1)
REAL = time.monotonic, time.sleep

def assert_freezes(clock):
    with freezegun.freeze_time("2001-01-01") as frozen:
        began = clock()
        frozen.tick(100)
        assert clock() - began == 100

async def test_virtual(virtual_etcd_aio):
    assert_freezes(lambda: monotonic())
    began = monotonic()
    await virtual_etcd_aio.advance(1000)
    assert min(monotonic(), time.monotonic()) - began >= 1000

def test_real():
    assert_freezes(lambda: monotonic())

test_virtual_again, test_real_again = test_virtual, test_real

async def test_patches_and_imports(monkeypatch, virtual_etcd):
    monkeypatch.setattr(time, "sleep", print)
    import late

def test_afterwards():
    import late
    assert (late.now, time.sleep) == REAL
    assert_freezes(lambda: late.now())
"""


@pytest.mark.process
def test_other_mocks_of_the_clocks_work_in_a_virtual_test_and_after_it(tmp_path):
    (tmp_path / "test_app.py").write_text(MOCKING)
    (tmp_path / "late.py").write_text("from time import monotonic as now")
    output = run_pytest(tmp_path, OURS)
    assert "= 6 passed in" in output, output


WITHOUT_TIME_MACHINE = """
import pytest

@pytest.fixture(autouse=True)
def shared():
    pass

async def test_virtual(virtual_etcd):
    pass

def test_real(etcd):
    pass
"""


@pytest.mark.process
def test_only_the_virtual_fixtures_need_time_machine(tmp_path):
    (tmp_path / "conftest.py").write_text("import sys; sys.modules['time_machine'] = None")
    (tmp_path / "test_app.py").write_text(WITHOUT_TIME_MACHINE)
    output = run_pytest(tmp_path, OURS)
    assert "= 1 passed, 1 error in" in output, output
    assert "time_machine" in output
