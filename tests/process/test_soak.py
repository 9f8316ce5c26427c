"""A short run of `soak`, and a check that it notices growth."""

import pytest

from tests.process import soak

pytestmark = pytest.mark.process


def test_three_members_match_the_reference_model_throughout_a_soak_run(tmp_path):
    done = soak.run(tmp_path, seconds=3, seed=1, cores=2, checks=1)
    assert all(done[step] for step in ("put", "delete", "compact", "defragment", "read_slowly", "restart"))


@pytest.mark.parametrize("field", soak.Usage._fields)
def test_the_soak_run_detects_steady_growth_in_memory_or_disk_usage(field):
    level = soak.Usage(memory=100, directory=200, database=20, auxiliary=1)
    soak.check_level("m1", [level] * 30)
    with pytest.raises(AssertionError, match=f"{field} grew"):
        soak.check_level("m1", [level._replace(**{field: getattr(level, field) * n / 10}) for n in range(30)])
