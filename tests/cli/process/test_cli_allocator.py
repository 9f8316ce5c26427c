"""With glibc, `serve` reuses freed memory instead of faulting it in again."""

import platform
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")

PROGRAM = """
import os, resource
from trioetcd.cli.process.allocator import tune_allocator

def count_faults():
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    buffers = [b"x" * (1 << 20) for _ in range(8)]
    del buffers
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

tune_allocator(os.environ)
first = count_faults()
print(sum(count_faults() for _ in range(10)) / first)
"""


@pytest.mark.parametrize(
    ("environment", "is_reused"),
    [
        ({}, True),
        ({"MALLOC_TRIM_THRESHOLD_": "131072"}, False),
        ({"GLIBC_TUNABLES": "glibc.malloc.arena_max=2"}, False),
    ],
)
def test_malloc_reuses_freed_buffers_unless_environment_variables_override_the_tuning(environment, is_reused) -> None:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    assert (float(output) < 1) == is_reused


SERVING = """
import os, sys
from trioetcd import nursery_server
from trioetcd.cli.member.serve import serve_production

def resident_megabytes():
    return int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20

async def burst(*_, **__):
    buffers = [b"x" * 1_000_000 for _ in range(60)]
    before = resident_megabytes()
    del buffers[::2]
    print(before - resident_megabytes())

nursery_server.run_member = burst
serve_production({"memory-limit-bytes": sys.argv[1]})
"""


@pytest.mark.parametrize(("limit_bytes", "is_returned"), [(256 << 20, True), (512 << 20, False)])
def test_a_burst_leaves_no_holes_in_the_heap_under_a_small_limit(tmp_path, limit_bytes, is_returned) -> None:
    output = subprocess.check_output([sys.executable, "-c", SERVING, str(limit_bytes)], cwd=tmp_path, env={}, text=True)
    assert (int(output) > 20) == is_returned, output


BURSTS = """
import os, trio, trio.testing
from trioetcd.cli.process import allocator

def resident_megabytes():
    return int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20

async def check():
    clock.jump(allocator.RELEASE_INTERVAL_SECONDS)
    await trio.testing.wait_all_tasks_blocked()
    await trio.testing.wait_all_threads_completed()
    await trio.testing.wait_all_tasks_blocked()

async def main():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(allocator.release_free_memory, os.environ)
        await check()
        kept = []
        for spans_a_check in (True, False):
            buffers = [b"x" * 100_000 for _ in range(1000)]
            kept.append(buffers.pop())  # the others are then in the middle of the heap
            if spans_a_check:
                await check()
            del buffers
            before = resident_megabytes()
            await check()
            print(before - resident_megabytes())
        nursery.cancel_scope.cancel()

allocator.tune_allocator(os.environ)
trio.run(main, clock=(clock := trio.testing.MockClock()))
"""


def test_the_memory_of_long_and_short_bursts_is_returned_to_the_kernel() -> None:
    output = subprocess.check_output([sys.executable, "-c", BURSTS], env={}, text=True)
    assert [int(released) > 50 for released in output.split()] == [True, True], output
