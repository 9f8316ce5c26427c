"""Test tiers (see `tests.harness.tiers`) and process-wide setup."""

from __future__ import annotations

import os
import signal
from collections.abc import Generator

import pytest

from tests.harness.tiers import DEFERRED, QUICK_VARIABLE, Unavailable

_PASSED_KEY = "trioetcd/passed-in-quick-run"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="defer tests that are marked slow or need external programs")
    parser.addoption("--remaining", action="store_true", help="run the tests that did not pass in the last --quick run")


def pytest_configure(config: pytest.Config) -> None:
    # Shells start background jobs with SIGINT ignored, and the programs under test would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    config.addinivalue_line("markers", "slow: takes too long for `make test`; runs in `make test-all`")
    os.environ[QUICK_VARIABLE] = "1" if config.option.quick else ""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.option.quick:
        for item in items:
            if item.get_closest_marker("slow"):
                item.add_marker(pytest.mark.skip(reason=DEFERRED))
    if config.option.remaining:
        # Only a recorded pass deselects a test, so no test can fall between the two runs.
        passed = set(config.cache.get(_PASSED_KEY, []))
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in passed])
        items[:] = [item for item in items if item.nodeid not in passed]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    """Unwrap `Unavailable` from the exception groups that nurseries add in async tests."""
    try:
        return (yield)
    except ExceptionGroup as group:
        unavailable, others = group.split(Unavailable)
        if others is not None:
            raise
        while isinstance(unavailable, ExceptionGroup):
            unavailable = unavailable.exceptions[0]
        raise unavailable from None


def pytest_report_teststatus(report: pytest.TestReport) -> tuple[str, str, str] | None:
    """Count deferred tests separately, so that they do not hide tests skipped for other reasons."""
    if report.skipped and isinstance(report.longrepr, tuple) and report.longrepr[2].endswith(DEFERRED):
        return "deferred", "d", "DEFERRED"
    return None


def pytest_terminal_summary(config: pytest.Config, terminalreporter: pytest.TerminalReporter) -> None:
    if config.option.quick and not hasattr(config, "workerinput"):  # An xdist worker sees only its own share.
        config.cache.set(_PASSED_KEY, [report.nodeid for report in terminalreporter.stats.get("passed", [])])
