"""A few seeds of the state machine model. `tests/simulation/test_models.py` runs others."""

from collections import Counter
from pkgutil import resolve_name

import pytest

from tests.storage.state_model.scenario import LIMITS, run_seed


@pytest.mark.always
def test_the_state_machine_matches_its_model():
    reached = sum(map(run_seed, range(20)), Counter())
    states = ("pending deletion", "sliced response", "watch events", "watcher compacted", "restart", "install")
    states += ("watcher awaits a deletion", "watcher passed a deletion")
    assert [state for state in states if not reached[state]] == []


@pytest.mark.parametrize("seed", range(20, 28))
def test_a_quick_sample_of_other_seeds_matches_the_model(seed):
    assert run_seed(seed)


@pytest.mark.parametrize("name", LIMITS)
def test_each_overridden_constant_exists_and_differs_from_its_override_values(name):
    assert resolve_name(name) not in LIMITS[name]
