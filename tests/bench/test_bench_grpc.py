"""Parsing the output of etcd's benchmark tool."""

import pytest

from bench import grpc
from bench.measure import BenchError

OUTPUT = """
Watch creation summary:
Summary:
  Total:	9 secs.
  Requests/sec:	1

Summary:
  Total:	2 secs.
  Slowest:	0.25 secs.
  Fastest:	1e-05 secs.
  Average:	0.01 secs.
  Requests/sec:	1500.5

Response time histogram:
  0.0050 [14]	|∎

Latency distribution:
  10% in 0.001 secs.
  50% in 0.002 secs.
  90% in 0.004 secs.
  99% in 9e-03 secs.
  99.9% in 0.2 secs.
"""


def test_the_last_summary_printed_by_the_etcd_benchmark_tool_is_parsed() -> None:
    told = grpc.parse(OUTPUT, cpu_seconds=1.0)
    assert (told.operations, told.seconds, told.generator_cores) == (3001, 2, 0.5)
    assert (told.p50, told.p90, told.p99, told.worst) == pytest.approx((2000, 4000, 9000, 250_000))


def test_benchmark_output_without_a_summary_raises_an_error() -> None:
    with pytest.raises(BenchError, match="dial error"):
        grpc.parse("dial error: no such host", cpu_seconds=1.0)
