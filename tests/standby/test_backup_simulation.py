import pytest

from tests.standby.backup_simulation import BackupSimulation
from tests.standby.simulation import run_seed


@pytest.mark.parametrize("seed", [0, 1])
@pytest.mark.slow
def test_every_restorable_point_equals_the_model(seed: int) -> None:
    reached = run_seed(seed, BackupSimulation)  # raises if an invariant is violated
    assert reached["restored revision"]
    assert reached["restored time"]
