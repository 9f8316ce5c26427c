"""The `distance` benchmark completes every line, over links that are as slow as it says."""

from contextlib import nullcontext

import pytest
import trio

from bench.distance import clients, members, real_link, report
from bench.options import parse_arguments
from tests.harness import transfer
from tests.harness.relays import Link, Relays
from tests.harness.servers import lone_member, running
from tests.harness.tiers import Unavailable


def measure(scale):
    arguments = ["distance", "--servers=trioetcd", f"--scale={scale}", "--turns=1"]
    return report.measure(parse_arguments([("distance", "")], arguments))


@pytest.mark.process
def test_no_line_is_faster_than_its_link_allows_and_a_missing_link_is_skipped_by_name(monkeypatch) -> None:
    def refuse():
        raise Unavailable("no namespaces")

    monkeypatch.setattr(real_link, "require_link", refuse)
    results = measure(0.1)
    *wide, download, upload = (sample for (sample,) in results["samples"]["trioetcd"].values())
    assert len(wide) == 11
    assert min(sample["round_trips"] for sample in wide) >= 1
    assert min(*download.values(), *upload.values()) >= 0.04
    assert "failed" not in report.page(results)
    assert "SKIPPED: Longest wait of a renewal on a real link of 5 Mbit/s: no namespaces" in report.page(results)


@pytest.mark.process
def test_the_kernel_limits_the_real_link_in_both_directions(monkeypatch) -> None:
    real_link.require_link()
    for relayed in (members, clients):
        monkeypatch.setattr(relayed, "serving", lambda *_: nullcontext({}))
    results = measure(0.02)
    rates = [sample["mbit"] for (sample,) in results["samples"]["trioetcd"].values()]
    assert len(rates) == 4
    assert max(rates) < real_link.MBIT
    assert "On a separate client, beside 8 gets of 0.01 MB, with TLS" in report.page(results)


@pytest.mark.process
def test_a_relay_limits_the_bandwidth_in_both_directions(tmp_path) -> None:
    server, relays = lone_member("trioetcd", tmp_path), Relays([])
    url = relays.client_url(server, Link(bytes_per_second=4 * transfer.VALUE_BYTES))
    with running(server), relays.running():
        for direction in ("upload", "download"):
            assert trio.run(transfer.main, url, direction, "key", "1", "alone") >= 1 / 4


def test_the_table_shows_ranges_and_failures() -> None:
    turns = [{"round_trips": 9, "failed": 2}, {"round_trips": 1, "failed": 0}, {"round_trips": 2, "failed": 3}]
    assert "2.0 (1.0 to 9.0); 5 failed in 3 turns" in report.page({"samples": {"etcd": {"line": turns}}})
