"""Reads and records `costs.tsv`, from which `order.py` sorts the tests.

Each row has a test function, the CPU-seconds of its first case and of each further one, and its needs. CPU time
includes subprocesses. The functions that use a shared fixture divide its cost among their first cases. No test fails
for its cost, because that depends on the host.

`pytest --record-costs` replaces the rows of the functions that have passed. It saves as it goes, so `make costs`, which
runs the functions without a row, resumes after an interruption.
"""

import resource
import time
from collections import defaultdict
from collections.abc import Generator, Iterable
from contextlib import suppress
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import pytest

from tests.harness import tiers

_HEADING = "# Written by `pytest --record-costs`: function, CPU-seconds of its first and of each further case, needs\n"
_SAVE_EVERY_CASES = 100


class Cost(NamedTuple):
    first: float
    further: float
    needs: frozenset[str] = frozenset()


class Measurement(NamedTuple):
    """One case. It consists of plain values, because xdist sends it from a worker."""

    test: str
    seconds: float
    needs: list[str]
    fixtures: dict[str, float]
    """The shared fixtures that the case uses, each with the time of its setup."""


def function_of(test: str) -> str:
    return test.partition("[")[0]


def costs_path(root: Path) -> Path:
    return root / "tests/costs.tsv"


def read_costs(root: Path) -> dict[str, Cost]:
    rows = (line.split("\t") for line in costs_path(root).read_text().splitlines()[1:])
    return {name: Cost(float(first), float(further), frozenset(needs)) for name, first, further, *needs in rows}


def write_costs(root: Path, costs: dict[str, Cost]) -> None:
    lines = (
        "\t".join((name, f"{cost.first:.3f}", f"{cost.further:.3f}", *sorted(cost.needs))) + "\n"
        for name, cost in sorted(costs.items())
    )
    unfinished = costs_path(root).with_suffix(".new")
    unfinished.write_text(_HEADING + "".join(lines))
    unfinished.replace(costs_path(root))


def without_deleted(root: Path, costs: dict[str, Cost]) -> dict[str, Cost]:
    files = {name.partition("::")[0] for name in costs}
    sources = {file: (root / file).read_text() for file in files if (root / file).exists()}
    return {
        name: cost
        for name, cost in costs.items()
        if name.rpartition("::")[2] in sources.get(name.partition("::")[0], "")
    }


def summarize(measurements: Iterable[Measurement]) -> dict[str, Cost]:
    cases, users = defaultdict(list), defaultdict(set)
    for case in measurements:
        cases[function := function_of(case.test)].append(case)
        for fixture in case.fixtures:
            users[fixture].add(function)
    costs = {}
    for function, own in cases.items():
        seconds = fmean(case.seconds for case in own)
        fixtures = {fixture: setup for case in own for fixture, setup in case.fixtures.items()}
        shared = sum(setup / len(users[fixture]) for fixture, setup in fixtures.items())
        costs[function] = Cost(seconds + shared, seconds, frozenset(need for case in own for need in case.needs))
    return costs


class Meter:
    """A pytest plugin that attaches a `Measurement` to the last report of each case."""

    def __init__(self) -> None:
        self._shared: dict[str, tuple[str, float, list[str]]] = {}
        """The scoped name, the setup time and the needs of each shared fixture."""
        self._start = 0.0

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logstart(self) -> None:
        tiers.asked.clear()
        self._start = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None, object, object]:
        if request.scope == "function":
            return (yield)
        start, earlier = _cpu_seconds(), len(tiers.asked)
        value = yield
        seconds = _cpu_seconds() - start
        self._start += seconds
        name = request.fixturename
        self._shared[name] = f"{request.node.nodeid}::{name}", seconds, tiers.asked[earlier:]
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            shared = [self._shared[name] for name in item.fixturenames if name in self._shared]
            needs = [*tiers.asked, *(need for _, _, needs in shared for need in needs)]
            fixtures = {name: seconds for name, seconds, _ in shared}
            report.measurement = item.nodeid, max(0, _cpu_seconds() - self._start), needs, fixtures
        return report


class Recorder:
    """A pytest plugin that saves the measurements, in the process that receives all reports."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._earlier = without_deleted(root, read_costs(root))
        self._measurements: list[Measurement] = []
        self._incomplete: set[str] = set()
        """The functions with a case that has failed or was skipped, and so may have done only part of its work."""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._incomplete.add(function_of(report.nodeid))
        if report.when == "teardown":
            self._measurements.append(Measurement(*report.measurement))
            if len(self._measurements) % _SAVE_EVERY_CASES == 0:
                self.pytest_sessionfinish()

    def pytest_sessionfinish(self) -> None:
        complete = (case for case in self._measurements if function_of(case.test) not in self._incomplete)
        write_costs(self._root, self._earlier | summarize(complete))


def _cpu_seconds() -> float:
    """Return the CPU time of this process and its descendants. Members in a shared fixture outlive a test."""
    import psutil  # only a recording needs it

    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds = time.process_time() + ended.ru_utime + ended.ru_stime
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            seconds += sum(process.cpu_times()[:4])
    return seconds
