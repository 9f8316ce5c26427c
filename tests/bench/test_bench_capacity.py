"""The capacity benchmark completes every step against a real member."""

import pytest

from bench import capacity
from bench.options import parse_arguments


@pytest.mark.process
def test_the_capacity_benchmark_measures_disk_usage_and_reports_follower_catch_up() -> None:
    results = capacity.measure(parse_arguments([("capacity", "")], ["capacity", "--servers=trioetcd", "--scale=0.01"]))
    assert results["members"]["trioetcd"]["disk"] * 1e9 > results["settings"]["keys"] * capacity.VALUE_BYTES
    assert "new follower" in capacity.page(results)
