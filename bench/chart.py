"""Draws the README's chart from the tables in RESULTS.md. Run `python -m bench.chart` after changing those."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

RESULTS = Path(__file__).with_name("RESULTS.md")
CHART = Path(__file__).with_name("results.svg")

SCENARIOS = {
    "kill": "Leader killed",
    "partition": "Leader cut off",
    "restart": "Rolling restart",
    "lists": "48 lists of 30 MB",
}
"""The stress scenarios to draw, and their labels."""

_WIDTH, _HEIGHT = 880, 236
_TOP, _BOTTOM = 62, 214
"""The vertical extent of the bars."""
# An image cannot see the page's theme, only the system's. With a background of its own, it is legible on either.
_STYLE = """
svg { --paper: #fff; --ink: #1f2328; --faint: #59636e; --ours: #0969da; --theirs: #afb8c1 }
@media (prefers-color-scheme: dark) {
  svg { --paper: #151b23; --ink: #f0f6fc; --faint: #9198a1; --ours: #4493f8; --theirs: #59636e }
}
text { font: 13px system-ui, sans-serif; fill: var(--ink); dominant-baseline: central }
.title { font-size: 15px; font-weight: 600 }
.note { font-size: 12px; fill: var(--faint) }
.label { text-anchor: end }
.paper { fill: var(--paper) }
.trioetcd { fill: var(--ours) }
.etcd { fill: var(--theirs) }
"""


def draw(results: str) -> str:
    """Return the chart as SVG."""
    size = f'width="{_WIDTH}" height="{_HEIGHT}"'
    lines = (
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {_WIDTH} {_HEIGHT}">',
        f"<style>{_STYLE}</style>",
        f'<rect class="paper" {size} rx="8"/>',
        *_latencies(_rows(results, "Failures and overload")),
        *_speeds(_rows(results, "Speed across hosts")),
        "</svg>",
    )
    return "\n".join(lines) + "\n"


def _latencies(rows: list[list[str]]) -> Iterator[str]:
    left, pixels_per_second = 136, 26
    medians = {(scenario, server): float(latency.split()[0]) for scenario, server, _runs, latency, *_ in rows}
    yield _text(16, 22, "Slowest request during a failure or overload", "title")
    yield _text(16, 42, "Seconds, for an ordinary client. Shorter is better.", "note")
    for y, (scenario, label) in zip(_centers(len(SCENARIOS)), SCENARIOS.items(), strict=True):
        yield _text(left - 8, y, label, "label")
        for server, offset in (("trioetcd", -7.5), ("etcd", 7.5)):
            seconds = medians[scenario, server]
            width = seconds * pixels_per_second
            yield _bar(left, y + offset, width, server)
            yield _text(left + width + 6, y + offset, f"{seconds:.2f} {server}", "value")


def _speeds(rows: list[list[str]]) -> Iterator[str]:
    left, parity, pixels_per_unit = 436, 706, 210
    yield _text(left, 22, "Speed as a multiple of etcd's", "title")
    yield _text(left, 42, "Range across hosts, on two cores. Further right is better.", "note")
    yield f'<rect class="etcd" x="{parity - 1}" y="{_TOP}" width="2" height="{_BOTTOM - _TOP}"/>'
    yield _text(parity - 12, _BOTTOM + 10, "etcd", "note")
    for y, (measure, disk, ratios) in zip(_centers(len(rows)), rows, strict=True):
        ends = [parity + (float(ratio) - 1) * pixels_per_unit for ratio in ratios.split(" to ")]
        yield _text(left + 168, y, f"{measure}, {disk}", "label")
        yield _bar(ends[0] - 2, y, ends[-1] - ends[0] + 4, "trioetcd")
        yield _text(max(ends[-1], parity) + 8, y, ratios.replace(" to ", "\N{EN DASH}"), "value")


def _rows(results: str, heading: str) -> list[list[str]]:
    """Return the cells of the table under a heading, without its header."""
    (section,) = re.findall(rf"^### {heading}\n(.*?)^#", results, re.MULTILINE | re.DOTALL)
    _header, _rule, *rows = re.findall(r"^\|(.*)\|$", section, re.MULTILINE)
    return [[cell.strip() for cell in row.split("|")] for row in rows]


def _centers(count: int) -> list[float]:
    return [_TOP + (row + 0.5) * (_BOTTOM - _TOP) / count for row in range(count)]


def _bar(x: float, center_y: float, width: float, server: str) -> str:
    return f'<rect class="{server}" x="{x:.1f}" y="{center_y - 6.5:.1f}" width="{width:.1f}" height="13"/>'


def _text(x: float, y: float, text: str, style: str) -> str:
    return f'<text class="{style}" x="{x:.1f}" y="{y:.1f}">{text}</text>'


if __name__ == "__main__":
    CHART.write_text(draw(RESULTS.read_text(encoding="utf-8")), encoding="utf-8")
