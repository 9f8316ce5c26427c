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
DISKS = {"Three members": "fast disk", "Three members, 3 ms added to every fsync": "slow disk"}
"""The headings of the workloads' results, and their labels."""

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
        *_speeds({disk: _ratios(_rows(results, heading)) for heading, disk in DISKS.items()}),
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


def _ratios(rows: list[list[str]]) -> dict[str, float]:
    rates = {(name, callers): float(rate.split()[0]) for name, callers, rate, *_ in rows if rate}
    (latency,) = (float(p50.split()[0]) for name, _callers, _rate, p50, *_ in rows if name == "steady")
    return {"Ten workloads": rates["geometric mean", ""], "One writer": rates["update", "1"], "Light load": 1 / latency}


def _speeds(ratios_by_disk: dict[str, dict[str, float]]) -> Iterator[str]:
    left, parity, pixels_per_unit = 436, 716, 190
    bars = [(f"{name}, {disk}", ratio) for disk, ratios in ratios_by_disk.items() for name, ratio in ratios.items()]
    yield _text(left, 22, "Speed as a multiple of etcd's", "title")
    yield _text(left, 42, "Three members on two cores. Further right is better.", "note")
    yield f'<rect class="etcd" x="{parity - 1}" y="{_TOP}" width="2" height="{_BOTTOM - _TOP}"/>'
    yield _text(parity - 12, _BOTTOM + 10, "etcd", "note")
    for y, (label, ratio) in zip(_centers(len(bars)), bars, strict=True):
        start, end = sorted((parity, parity + (ratio - 1) * pixels_per_unit))
        yield _text(left + 168, y, label, "label")
        yield _bar(start, y, end - start, "trioetcd")
        yield _text(end + 8, y, f"{ratio:.2f}", "value")


def _rows(results: str, heading: str) -> list[list[str]]:
    """Return the cells of the first table under a heading, without its header."""
    (section,) = re.findall(rf"^### {heading}\n(.*?)^#", results, re.MULTILINE | re.DOTALL)
    table, *_ = re.findall(r"(?:^\|.*\n)+", section, re.MULTILINE)
    _header, _rule, *rows = table.splitlines()
    return [[cell.strip() for cell in row[1:-1].split("|")] for row in rows]


def _centers(count: int) -> list[float]:
    return [_TOP + (row + 0.5) * (_BOTTOM - _TOP) / count for row in range(count)]


def _bar(x: float, center_y: float, width: float, server: str) -> str:
    return f'<rect class="{server}" x="{x:.1f}" y="{center_y - 6.5:.1f}" width="{width:.1f}" height="13"/>'


def _text(x: float, y: float, text: str, style: str) -> str:
    return f'<text class="{style}" x="{x:.1f}" y="{y:.1f}">{text}</text>'


if __name__ == "__main__":
    CHART.write_text(draw(RESULTS.read_text(encoding="utf-8")), encoding="utf-8")
