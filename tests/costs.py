"""Lists the tests that take the most time, from a file that `pytest --costs=FILE` has written.

To list the quick tests that exceed their limit:

    make test PYTEST_ARGS=--costs=.cache/costs.txt
    python -m tests costs .cache/costs.txt

A function's cases count together. Its CPU time includes the processes that ended during it, so the first and last test
of a module also pay for the fixtures that it shares. No test fails for its cost, because that depends on the host.
"""
# ruff: noqa: T201

import argparse
import resource
import time
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

QUICK_CPU_SECONDS_MAX = 0.25


class Recorder:
    """A pytest plugin that appends one line per test to a file: CPU-seconds, elapsed seconds and the test's ID."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        cpu, start = _cpu_seconds(), time.monotonic()
        try:
            return (yield)
        finally:
            with self._path.open("a") as file:
                file.write(f"{_cpu_seconds() - cpu:.3f} {time.monotonic() - start:.3f} {item.nodeid}\n")


def _cpu_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=Path)
    parser.add_argument("--files", action="store_true", help="add up each file instead of each function")
    parser.add_argument(
        "--above", type=float, default=QUICK_CPU_SECONDS_MAX, help="the CPU-seconds to exceed (default: %(default)s)"
    )
    arguments = parser.parse_args()
    cpu, elapsed, cases = Counter(), Counter(), Counter()
    for line in arguments.file.read_text().splitlines():
        used, took, test = line.split(" ", 2)
        name = test.partition("::" if arguments.files else "[")[0]
        cpu[name] += float(used)
        elapsed[name] += float(took)
        cases[name] += 1
    listed = {name: used for name, used in cpu.most_common() if used > arguments.above}
    print(f"{'CPU':>8} {'Elapsed':>8} {'Cases':>6}")
    for name, used in listed.items():
        print(f"{used:8.2f} {elapsed[name]:8.2f} {cases[name]:6}  {name}")
    print(f"{len(listed)} of {len(cpu)} use {sum(listed.values()):.0f} of {cpu.total():.0f} CPU-seconds.")


if __name__ == "__main__":
    main()
