import pytest

from tests.tools.standby import mistakes
from tests.tools.standby.simulation import run_seed


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_replication_invariants_hold_through_failover_and_failback_under_faults(seed: int) -> None:
    reached = run_seed(seed)  # raises if an invariant is violated
    assert reached["fenced promotion"] + reached["forced promotion"] == 2


@pytest.mark.parametrize("seed", range(3))
def test_no_operator_mistake_splits_a_history_or_discards_data(seed: int) -> None:
    assert mistakes.run_seed(seed)  # raises if a rule is violated
