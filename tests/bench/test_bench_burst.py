"""The burst benchmark completes every step against a real member."""

import pytest

from bench import burst
from bench.options import parse_arguments


@pytest.mark.process
def test_the_burst_benchmark_reports_memory_after_each_step() -> None:
    results = burst.measure(parse_arguments([("burst", "")], ["burst", "--servers=trioetcd", "--scale=0.005"]))
    figures = results["members"]["trioetcd"]
    assert figures["loaded"] > figures["start"] > 0
    assert "after the idle time" in burst.page(results)
