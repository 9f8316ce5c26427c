"""A few seeds of the model of membership changes."""

from collections import Counter

from tests.node.reconfig.members_model import WEIGHTS, run_seed


def test_membership_changes_match_their_model():
    steps = sum(map(run_seed, range(20)), Counter())
    assert steps.keys() == {*WEIGHTS, "successful request"}
