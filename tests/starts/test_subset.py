"""The subset of the starts that a release runs, and the planted bugs that measure it."""

from argparse import Namespace

import pytest

from tests.harness.releases import PREVIOUS
from tests.simulation.mutants import mutate
from tests.starts import __main__ as starts
from tests.starts.cases import SUITES
from tests.starts.planted_bugs import BUGS
from tests.starts.table import one_case_per_outcome, read_table


@pytest.fixture(scope="module")
def cells():
    return read_table()


def test_the_subset_has_each_outcome_of_each_suite_once_and_depends_on_its_seed(cells):
    subset = one_case_per_outcome(cells, 1)
    outcomes = {(case.suite.name, cell) for case, cell in cells.items() if case.suite.earlier is None}
    assert sorted((case.suite.name, cells[case]) for case in subset) == sorted(outcomes)
    assert subset == one_case_per_outcome(cells, 1) != one_case_per_outcome(cells, 2)


@pytest.mark.slow
def test_the_whole_subset_runs_before_the_sample_of_the_other_cases(cells, monkeypatch):
    ran = []
    monkeypatch.setattr(starts, "run", lambda case: ran.append(case) or cells[case])
    arguments = Namespace(sample_seconds=0, sample_seed=1)
    assert starts.sample(starts.InProcess(), SUITES.values(), arguments, PREVIOUS) == 0
    assert ran[:-1] == one_case_per_outcome(cells, 1)
    assert ran[-1] not in ran[:-1]


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_each_planted_bug_still_patches_the_rules(bug):
    path, source = mutate(bug)
    assert compile(source, path, "exec")
    assert bug.test in SUITES
