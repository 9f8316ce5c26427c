import pytest

from tests.tools.backup.simulation import BackupSimulation
from tests.tools.standby.simulation import run_seed


@pytest.mark.parametrize("seed", [0, 1])
def test_restores_by_revision_and_by_time_match_the_reference_model(seed: int) -> None:
    reached = run_seed(seed, BackupSimulation)  # raises if an invariant is violated
    assert reached["restored revision"]
    assert reached["restored time"]
    assert reached["retried read"]
