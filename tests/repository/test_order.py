"""The order of the tests, its budgets, and the release that continues it."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests import order, release
from tests.costs import Cost, read_costs, write_costs
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import SKIPPED_EXIT_CODE

COSTS = {
    "a/t.py::cheap": Cost(0.1, 0.1),
    "a/t.py::go": Cost(0.1, 0.1, frozenset({"go"})),
    "a/t.py::costly": Cost(9, 9),
    "a/t.py::medium": Cost(1, 1),
    "a/t.py::decisive": Cost(50, 50),
    "b/t.py::changed": Cost(20, 20),
}
CASES = [f"{function}[{number}]" for function in (*COSTS, "a/t.py::new") for number in range(2)]


def sort(cases=CASES):
    return order.sort_cases(cases, COSTS, {"a/t.py::decisive[1]"}, {"b"})


def names_of(cases):
    return [re.search(r"::(\w+)", case)[1] for case in cases]


def test_cheap_decisive_new_and_changed_cases_precede_one_case_of_every_function():
    expected = ["cheap", "cheap", "decisive", "new", "new", "changed", "changed", "medium", "go", "costly"]
    assert names_of(sort())[:10] == expected
    assert sorted(sort()) == sorted(CASES)


def test_changed_tests_have_a_limit(monkeypatch):
    monkeypatch.setattr(order, "CHANGED_SECONDS_MAX", 10)
    assert names_of(sort())[5:7] == ["changed", "medium"]


def test_the_order_ignores_the_order_of_collection():
    assert list(sort(reversed(CASES)).items()) == list(sort().items())


@pytest.mark.parametrize("boundary", [0, 0.1, 0.15, 50.2, 1000])
def test_adjacent_budgets_divide_the_cases(boundary):
    first, second = order.cases_within(sort(), 0, boundary), order.cases_within(sort(), boundary, 1000)
    assert sorted([*first, *second]) == sorted(CASES)


def test_ci_installs_the_programs_that_its_budget_provides():
    installed = set(re.findall(r"\[(\S+?)\]=", (REPOSITORY / ".ci/run").read_text()))
    assert installed - {"g++"} == order.CI_PROVIDES - {"network", "root"}


SAMPLE = """
import subprocess, sys, pytest
from tests.harness.tiers import require

@pytest.fixture(scope="module")
def shell(): return require("sh")

def test_plain(): subprocess.run([sys.executable, "-Sc", "import time\\nwhile time.process_time() < 0.1: pass"])
def test_first_user(shell): pass
def test_second_user(shell): pass
def test_missing(): require("no-such-program")
"""


def test_costs_are_recorded_and_a_budget_defers_what_it_does_not_provide(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").touch()
    shutil.copy(REPOSITORY / "tests/conftest.py", tmp_path)
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    write_costs(tmp_path, {"test_sample.py::test_deleted": Cost(1, 1), "test_sample.py::test_first_user": Cost(0, 0)})

    def run(*options):
        command = [sys.executable, "-m", "pytest", "-rpf", *options, tmp_path]
        environment = os.environ | {"CI": "true", "CI_BASE": ""}
        done = subprocess.run(command, cwd=REPOSITORY, env=environment, capture_output=True, text=True, check=False)
        return {name: outcome for outcome, name in re.findall(r"(PASSED|FAILED) .*::test_(\w+)", done.stdout)}

    outcomes = run("--budget=unrecorded", "--record-costs", "--numprocesses=1")
    assert outcomes == {"plain": "PASSED", "second_user": "PASSED", "missing": "FAILED"}
    costs = {name.partition("::test_")[2]: cost for name, cost in read_costs(tmp_path).items()}
    assert {name: cost.needs for name, cost in costs.items()} == {
        "plain": set(),
        "first_user": set(),
        "second_user": {"sh"},
    }
    assert costs["plain"].first >= 0.1
    assert run("--budget=test") == {"plain": "PASSED"}


@pytest.mark.parametrize(("words", "code"), [([], 1), (["--skip", "memory"], 0)])
def test_a_skipped_check_fails_a_release_unless_the_command_names_it(tmp_path, monkeypatch, words, code):
    monkeypatch.setattr(release, "REPOSITORY", tmp_path)
    monkeypatch.setitem(release.CHECKS, "memory", f"sh -c 'exit {SKIPPED_EXIT_CODE}'")
    monkeypatch.setitem(release.CHECKS, "raft", "sh -c 'test -n \"$CI\"'")
    assert release.main(["memory", "raft", *words]) == code
