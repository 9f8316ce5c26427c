"""The `lists` benchmark: its arithmetic, a small real run, and its detection of wrong data."""

import pytest

from bench.lists import report
from bench.lists.shapes import SHAPES, Shape, Store
from bench.measure import BenchError
from bench.options import Options, parse_arguments
from bench.requests import b64
from tests.harness.calls import call
from tests.harness.tiers import require


def parse(*arguments: str) -> Options:
    return parse_arguments([("lists", "")], ["lists", "--servers=trioetcd", "--rounds=1", "--turns=1", *arguments])


def test_the_large_stores_are_not_part_of_the_mean() -> None:
    def turns(rate: float) -> list[dict[str, float]]:
        return [{"rate": rate, "cpu_us": 1, "anon_mb": 1}]

    ours = {"small": turns(8), "pods": turns(2), "many-pods": turns(100)}
    page = " ".join(report.page({"samples": {"etcd": dict.fromkeys(ours, turns(1)), "trioetcd": ours}}).split())
    assert "| geometric mean | | 4.00 |" in page
    assert "| many-pods | 1 | 100.00 (100.00 to 100.00) |" in page
    assert parse().lines == tuple(SHAPES)


@pytest.mark.process
def test_every_kind_of_list_runs() -> None:
    require("go")
    lines = ["small", "small-churn", "small-cold", "pods-keys"]
    samples = report.measure(parse(f"--lines={','.join(lines)}", "--scale=0.03", "--seconds=0.1"))["samples"]
    assert [line for line, (sample,) in samples["trioetcd"].items() if sample["rate"] > 0] == lines


@pytest.mark.process
def test_a_list_fails_when_it_reads_data_that_it_did_not_write() -> None:
    require("go")
    with report.start("trioetcd", store := Store(3, 100), parse("--seconds=0.1")) as subject:
        (server,) = subject.servers
        *_, stored = call(server, "/v3/kv/range", {"key": b64(b"/"), "range_end": b64(b"0")})["kvs"]
        assert int(stored["mod_revision"]) > 1_000_000
        call(server, "/v3/kv/put", {"key": stored["key"], "value": b64(b"changed")})
        with pytest.raises(BenchError, match="wrong version"):
            report.measure_turn(subject, Shape(store))
