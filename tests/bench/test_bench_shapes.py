"""The `shapes` benchmark: its arithmetic, a small real run, and its detection of wrong responses."""

import pytest

from bench.lists.shapes import Store
from bench.measure import BenchError
from bench.options import Options, parse_arguments
from bench.requests import b64
from bench.shapes import report
from bench.shapes.lines import LINES
from tests.harness.calls import call
from tests.harness.tiers import require


def parse(*arguments: str) -> Options:
    return parse_arguments([("shapes", "")], ["shapes", "--rounds=1", "--turns=1", "--seconds=0.05", *arguments])


def test_a_ratio_above_one_means_less_cpu_time_than_the_other_server() -> None:
    def turns(*cpu_seconds: float) -> dict[str, list[dict[str, float]]]:
        return {"oldest": [{"per_cpu_second": 1 / seconds, "rate": 1} for seconds in cpu_seconds]}

    page = report.page({"samples": {"etcd": turns(4, 6, 8), "trioetcd": turns(1, 2, 4)}})
    assert "| oldest | 1 | 3.00 (2.00 to 4.00) |" in " ".join(page.split())


def test_an_earlier_release_can_be_measured() -> None:
    options = parse("--servers=trioetcd,1.1.0,etcd")
    assert (options.kinds, options.lines) == (("etcd", "1.1.0", "trioetcd"), tuple(LINES))


@pytest.mark.process
def test_every_shape_runs_and_a_wrong_response_fails() -> None:
    require("go")
    with report.start("trioetcd", Store(20, 100, puts_per_txn=2), parse()) as subject:
        for line in LINES.values():
            assert report.measure_turn(subject, line)["per_cpu_second"] > 0
        (server,) = subject.servers
        request = {"key": b64(b"/"), "range_end": b64(b"0"), "sort_target": "CREATE"}
        for oldest in call(server, "/v3/kv/range", request)["kvs"][:2]:
            call(server, "/v3/kv/put", {"key": oldest["key"]})
        with pytest.raises(BenchError, match="wrong version"):
            report.measure_turn(subject, LINES["oldest"])
