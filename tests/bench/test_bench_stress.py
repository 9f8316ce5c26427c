"""Small runs of the `stress` benchmark. They check errors and duplicated writes, but not latency."""

import statistics

import pytest

from bench import stress
from bench.floods import report as floods
from bench.options import parse_arguments
from tests.harness.tiers import require

pytestmark = pytest.mark.process


def run(scenarios):
    require("go")
    small = ["--servers=trioetcd", "--rounds=1", "--faults=1", "--scale=0.03", "--seconds=0.5"]
    return stress.measure(parse_arguments([("stress", "")], ["stress", f"--scenarios={scenarios}", *small]))


@pytest.mark.parametrize("scenario", ["kill", "freeze", "partition"])
def test_no_request_fails_or_is_duplicated_when_the_leader_fails(scenario):
    result = run(scenario)
    (figures,) = result["samples"][scenario]["trioetcd"]
    assert (figures["errors"], figures["duplicates"]) == (0, 0)
    seconds = figures["first_write_seconds"]
    assert seconds > 0
    assert f"{seconds:.2f} ({seconds:.2f} to {seconds:.2f})" in stress.page(result)


def test_a_write_flood_causes_no_errors_and_the_report_shows_the_request_count():
    result = run("flood-writes")
    (figures,) = result["samples"]["flood-writes"]["trioetcd"]
    assert figures["load_calls"] >= 300
    assert (figures["load_errors"], figures["errors"]) == (0, 0)
    assert f"0 / {figures['load_calls']:,}" in stress.page(result)


def test_a_heavy_scenario_reports_each_number_of_connections(monkeypatch):
    """The CPU clock of a busy process advances once per scheduler tick, so a short call can have a wait of zero."""
    readings, read = [], floods.precise_cpu_seconds
    monkeypatch.setattr(floods, "precise_cpu_seconds", lambda pid: readings.append(read(pid)) or readings[-1])
    result = run("heavy-reads")
    runs = result["samples"]["heavy-reads"]["trioetcd"]
    assert [(one["connections"], one["refused"]) for one in runs] == [(10, 0), (100, 0), (1, 0)]
    for one in runs:
        own = [readings.pop(0) for _ in range(2 * one["calls"])]
        waits = [(after - before) * 1e3 for before, after in zip(own[::2], own[1::2], strict=True)]
        assert (one["wait_ms"], one["worst_ms"]) == (statistics.median(waits), max(waits))
        assert own[-1] > own[0]
    assert stress.page(result).count("| heavy-reads ") == 3


def test_a_flood_that_is_alone_is_measured_in_turns_and_is_not_refused():
    result = floods.compare_rates(["heavy-reads"], ["trioetcd"], seconds=0.2, turns=2)
    lines = result["samples"]["trioetcd"]
    assert {line: [turn["flood_refused"] for turn in turns] for line, turns in lines.items()} == {
        f"heavy-reads {connections}": [0, 0] for connections in (10, 100, 1)
    }
    assert floods.rates_page(result).count("| heavy-reads ") == 3
