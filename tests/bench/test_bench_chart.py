"""The README's chart shows the published results."""

from bench.chart import CHART, RESULTS, draw


def test_the_chart_is_current() -> None:
    drawn = draw(RESULTS.read_text(encoding="utf-8"))
    assert CHART.read_text(encoding="utf-8") == drawn, "run `python -m bench.chart`"
