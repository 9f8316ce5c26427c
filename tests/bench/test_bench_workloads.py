"""The `workloads` benchmark: its arithmetic, a small real run, and its detection of wrong data."""

import pytest

from bench import workloads
from bench.go_generator import LINES
from bench.measure import BenchError
from bench.options import Options, parse_arguments
from bench.requests import b64
from tests.harness.calls import call
from tests.harness.tiers import require


def parse(*arguments: str) -> Options:
    return parse_arguments([("workloads", "")], ["workloads", *arguments])


def test_the_order_of_servers_and_workloads_does_not_depend_on_the_argument_order() -> None:
    options = parse("--servers=trioetcd,0.2.0,etcd", "--lines=lock,replay")
    assert options.kinds == ("etcd", "0.2.0", "trioetcd")
    assert options.lines == ("replay", "lock")


def test_the_report_shows_median_ratios_to_etcd_and_their_geometric_mean() -> None:
    def turns(*rates: float) -> list[dict[str, float]]:
        return [{"rate": rate, "p50_ms": 1, "p99_ms": 2, "cpu_us": 1000 / rate, "peak_rss_mb": 50} for rate in rates]

    samples = {
        "etcd": {"get": turns(100, 50, 200), "update-1": turns(100), "steady": turns(150)},
        "trioetcd": {"get": turns(1, 400, 1800), "update-1": turns(50), "steady": turns(150)},
    }
    page = " ".join(workloads.page({"samples": samples}).split())
    assert "| get | 32 | 8.00 (0.01 to 9.00) |" in page
    assert "| get | 32 | 400 / 100 | 2 / 2 |" in page
    assert "| update | 1 | 0.50 (0.50 to 0.50) |" in page
    assert "| geometric mean | | 2.00 | 1.00 | 0.50 | 1.00 |" in page
    assert "| steady | | 1.00 (1.00 to 1.00) |" in page


@pytest.mark.process
def test_every_workload_runs_on_three_members_with_slow_disks() -> None:
    require("go")
    small = ("--objects=600", "--seconds=0.2", "--rounds=1", "--turns=1")
    result = workloads.measure(parse("--servers=trioetcd", "--fsync-ms=20", f"--lines={','.join(LINES)}", *small))
    samples = result["samples"]["trioetcd"]
    assert [line for line, (sample,) in samples.items() if sample["rate"] > 0] == list(LINES)
    assert samples["update-1"][0]["rate"] <= 50, "each sequential write must wait for a delayed fsync"


@pytest.mark.process
@pytest.mark.parametrize(
    ("line", "error"), [("get", "wrong version"), ("list", "wrong size"), ("update", "wrong key or value")]
)
def test_a_workload_fails_when_it_reads_data_that_it_did_not_write(line: str, error: str) -> None:
    require("go")
    options = parse("--objects=1", "--seconds=0.1", "--turns=1", f"--lines={line}")
    with workloads.start("trioetcd", 1, options) as subject:
        (server,) = subject.servers
        (stored,) = call(server, "/v3/kv/range", {"key": b64(b"/"), "range_end": b64(b"0")})["kvs"]
        key = b64(b"/registry/pods/extra") if line == "list" else stored["key"]
        call(server, "/v3/kv/put", {"key": key, "value": b64(b"changed")})
        with pytest.raises(BenchError, match=error):
            workloads.measure_line(subject, line, options)


@pytest.mark.process
def test_the_growth_benchmark_compares_two_store_sizes() -> None:
    require("go")
    result = workloads.measure_growth(
        parse("--members=1", "--objects=50", "--seconds=0.1", "--lines=create,get", "--turns=2")
    )
    rounds = {name: {line: len(each) for line, each in lines.items()} for name, lines in result["samples"].items()}
    assert rounds == {"50 objects": {"get": 4}, "500 objects": {"get": 4}}
    assert workloads.page(result).startswith("500 objects / 50 objects:")
