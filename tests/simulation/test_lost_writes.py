import pytest

from tests.simulation.lost_writes import run_seed


@pytest.mark.parametrize("seed", [2, 3, 4])
def test_no_lost_revision_is_served_after_restores_and_forces(seed: int) -> None:
    assert run_seed(seed)["cache read again"]  # raises if a rule is violated
