import pytest

from tests.standby.simulation import run_seed


@pytest.mark.parametrize("seed", [2, 3, 10])
@pytest.mark.slow
def test_promotion_under_faults_loses_nothing(seed: int) -> None:
    run_seed(seed)  # checks the fence, the hashes, and every acknowledged write, lease and read
