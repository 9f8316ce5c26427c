"""A pytest plugin that runs a part of the order in `order.py`, and reports how many functions it has left out."""

import argparse
import os
from collections import Counter
from typing import Any

import pytest

from tests.costs import Meter, Recorder, function_of, read_costs
from tests.harness.tiers import DEFERRED, PROVIDED_VARIABLE
from tests.order import (
    BUDGETS,
    CI_PROVIDES,
    UNRECORDED,
    by_function,
    cases_within,
    changed_paths,
    first_case,
    sort_cases,
)

_REACH = pytest.StashKey[str]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--budget",
        choices=(*BUDGETS, "unrecorded"),
        help="run that part of the order, or one case of each function that has no recorded cost (default: all cases)",
    )
    parser.addoption("--shard", type=_shard, metavar="I/N", help="run only the Ith of N equal shares of the files")
    parser.addoption("--record-costs", action="store_true", help="update tests/costs.tsv for the functions that pass")


def _shard(text: str) -> tuple[int, int]:
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count:
        raise argparse.ArgumentTypeError(f"{text} is not between 1/N and N/N")
    return number, count


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "always: CI runs this test or case whatever it costs")
    if (budget := BUDGETS.get(config.option.budget)) and budget.provides is not None:
        os.environ[PROVIDED_VARIABLE] = " ".join(budget.provides)
    else:
        os.environ.pop(PROVIDED_VARIABLE, None)
    if config.option.record_costs:
        config.pluginmanager.register(Meter())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(Recorder(config.rootpath))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    is_worker = hasattr(config, "workerinput")
    if not (config.option.budget or config.option.shard or is_worker):
        return
    costs = read_costs(config.rootpath)
    always = {item.nodeid for item in items if item.get_closest_marker("always")}
    order = sort_cases((item.nodeid for item in items), costs, always, changed_paths(config.rootpath))
    selected = set(order)
    if config.option.budget == "unrecorded":
        selected = {first_case(cases) for function, cases in by_function(order).items() if function not in costs}
    elif config.option.budget:
        start, end, _ = BUDGETS[config.option.budget]
        selected = cases_within(order, start, end)
        if config.option.budget == "ci":
            selected |= always  # `make test` may have reached some of them, and deferred them
        elif config.option.budget == "release":
            selected |= {case for case in always if costs.get(function_of(case), UNRECORDED).needs - CI_PROVIDES}
        config.stash[_REACH] = _describe_reach(order, end)
        if is_worker:
            config.workeroutput["reach"] = config.stash[_REACH]

    seconds = Counter()
    for case, cost in order.items():
        if case in selected:
            seconds[_file_of(case)] += cost
    files = [file for file, _ in seconds.most_common()]  # The longest start first, so that the workers end together.
    number, count = config.option.shard or (1, 1)
    ranks = {file: rank for rank, file in enumerate(files[number - 1 :: count])}
    # Reporting the others as deselected would cost more time than many tests take.
    kept = (item for item in items if item.nodeid in selected and _file_of(item.nodeid) in ranks)
    items[:] = sorted(kept, key=lambda item: ranks[_file_of(item.nodeid)])


def _file_of(case: str) -> str:
    return case.partition("::")[0]


def _describe_reach(order: dict[str, float], end: float) -> str:
    reached = cases_within(order, 0, end)
    functions = set(map(function_of, order))
    left_out = functions - set(map(function_of, reached))
    return (
        f"This budget and the earlier ones leave out {len(left_out)} of {len(functions)} functions, "
        f"and {len(order) - len(reached)} of {len(order)} cases. `make test-all` runs all."
    )


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Only xdist's workers collect tests. A worker that crashed has no output."""
    if reach := getattr(node, "workeroutput", {}).get("reach"):
        node.config.stash[_REACH] = reach


def pytest_report_teststatus(report: pytest.TestReport) -> tuple[str, str, str] | None:
    """Count deferred tests separately, so that they do not hide tests skipped for other reasons."""
    if report.skipped and isinstance(report.longrepr, tuple) and report.longrepr[2].endswith(DEFERRED):
        return "deferred", "", "DEFERRED"
    return None


def pytest_terminal_summary(config: pytest.Config, terminalreporter: pytest.TerminalReporter) -> None:
    if _REACH in config.stash:
        terminalreporter.write_line(config.stash[_REACH])
    if deferred := terminalreporter.stats.pop("deferred", []):
        terminalreporter.write_line(f"{len(deferred)} more cases need programs that this budget does not provide.")
