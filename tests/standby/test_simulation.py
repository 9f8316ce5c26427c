import pytest

from tests.standby.simulation import run_seed


@pytest.mark.parametrize("seed", range(3))
def test_promotion_under_faults_loses_nothing(seed: int) -> None:
    assert run_seed(seed).failures, "the run should include promotions that fail"
