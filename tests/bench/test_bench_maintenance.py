"""The maintenance benchmark completes every step against a real cluster."""

import pytest

from bench import maintenance
from bench.options import parse_arguments


@pytest.mark.process
def test_the_maintenance_benchmark_measures_each_step_beside_a_writer() -> None:
    arguments = ["maintenance", "--servers=trioetcd", "--scale=0.002", "--rounds=1"]
    results = maintenance.measure(parse_arguments([("maintenance", "")], arguments))
    for step in ("snapshot", "to memory", "hashkv", "catch-up", "catch-up, 1/10"):
        (figures,) = results["samples"][step]["trioetcd"]
        assert figures["seconds"] > 0
        assert figures["slowest_write"] > 0
        assert (figures["sent_mb"] > 0) == step.startswith("catch-up")
        assert step in maintenance.page(results)
