"""The rewrite benchmark runs against a real member and includes a complete reclamation cycle."""

import pytest

from bench import rewrite
from bench.options import parse_arguments


@pytest.mark.process
def test_a_short_soak_run_reclaims_disk_space_and_raises_no_alarm() -> None:
    arguments = ["rewrite", "--servers=trioetcd", "--members=1", "--scale=0.02", "--soak-minutes=0.0001"]
    results = rewrite.measure(parse_arguments([("rewrite", "")], arguments))
    found = results["members"]["trioetcd"]
    assert (found["rounds"], found["alarms"]) == (rewrite.ROUNDS, 0)
    assert found["size_final"] < results["settings"]["quota MiB"]  # the rounds alone would take it to 140% of the quota
    assert "bytes written per byte put" in rewrite.page(results)
