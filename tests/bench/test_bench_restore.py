"""The backup benchmarks run at a small size. They check their own results."""

import pytest

from bench import restore
from bench.options import parse_arguments

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]
OPTIONS = parse_arguments([("restore", "")], ["--scale=0.006"])


def test_a_restore_from_s3_requests_each_segment_once() -> None:
    results = restore.measure(OPTIONS)
    assert results["figures"]["S3"]["segments read"] == results["settings"]["segments"]
    assert "503 responses" in restore.page(results)


def test_browsing_reads_only_the_segments_in_the_time_range() -> None:
    figures = restore.measure_browsing(OPTIONS)["figures"]
    assert [one["segments read"] for one in figures.values()] == [0, 2]
