"""A few seeds of the model of membership changes."""

from collections import Counter

import pytest

from tests.node.reconfig.members_model import WEIGHTS, run_seed


@pytest.mark.slow
def test_membership_changes_match_their_model():
    steps = sum(map(run_seed, range(20)), Counter())
    assert steps.keys() == {*WEIGHTS, "successful request"}
