"""A few seeds of the model of accounts and tokens."""

from collections import Counter

from tests.node.auth.accounts_model import run_seed


def test_accounts_and_tokens_match_their_model():
    steps = sum(map(run_seed, range(20)), Counter())
    outcomes = ("accepted", "INVALID_AUTH_TOKEN", "AUTH_OLD_REVISION", "PERMISSION_DENIED")
    assert [outcome for outcome in outcomes if not steps[f"token: {outcome}"]] == []
