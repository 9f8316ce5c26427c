"""Draws the README's chart from the tables in RESULTS.md. Run `python -m bench.chart` after changing those."""

import re
from collections.abc import Iterator
from pathlib import Path

Row = dict[str, str]

RESULTS = Path(__file__).with_name("RESULTS.md")
CHART = Path(__file__).with_name("results.svg")

FAULTS = {"kill": "Leader killed", "freeze": "Leader frozen", "partition": "Leader cut off"}
OVERLOADS = {"lists": "48 lists of 30 MB", "flood-writes": "Flood of writes", "flood-watches": "Flood of watches"}
"""The stress scenarios to draw, and their labels."""
DISKS = {"Three members": "fast disk", "Three members, 3 ms added to every fsync": "slow disk"}
"""The headings of the workloads' results, and their labels."""

_PANEL_WIDTH, _PANEL_HEIGHT = 440, 186
_WIDTH, _HEIGHT = 2 * _PANEL_WIDTH, 2 * _PANEL_HEIGHT + 12
_TOP, _BOTTOM = 58, 174
"""The vertical extent of the bars in a panel."""
_WORST = "worst latency, s: median (max)"
_FIRST_WRITE = "first new write, s: median (range)"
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
    faults, overloads = _rows(results, "Losing the leader"), _rows(results, "Restarts and overload")
    panels = (
        (
            "Requests in flight when the leader fails",
            "Seconds for the slowest, at the other members. Shorter is better.",
            _seconds(faults, FAULTS, _WORST),
        ),
        (
            "First new write after the leader fails",
            "Seconds until one succeeds. Shorter is better.",
            _seconds(faults, FAULTS, _FIRST_WRITE),
        ),
        (
            "Slowest request during an overload",
            "Seconds, for an ordinary client. Shorter is better.",
            _seconds(overloads, OVERLOADS, "worst latency, s"),
        ),
        (
            "Speed as a multiple of etcd's",
            "Three members on two cores. Further right is better.",
            _speeds({disk: _ratios(_rows(results, heading)) for heading, disk in DISKS.items()}),
        ),
    )
    size = f'width="{_WIDTH}" height="{_HEIGHT}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {_WIDTH} {_HEIGHT}">',
        f"<style>{_STYLE}</style>",
        f'<rect class="paper" {size} rx="8"/>',
    ]
    for number, (title, note, bars) in enumerate(panels):
        row, column = divmod(number, 2)
        lines.append(f'<g transform="translate({column * _PANEL_WIDTH} {row * _PANEL_HEIGHT})">')
        lines += (_text(16, 22, title, "title"), _text(16, 42, note, "note"), *bars, "</g>")
    return "\n".join((*lines, "</svg>\n"))


def _seconds(rows: list[Row], labels: dict[str, str], column: str) -> Iterator[str]:
    left, longest_bar = 136, 150
    drawn = {(row["scenario"], row["server"]): row for row in rows if row["scenario"] in labels}
    longest = max(_median(row[column]) for row in drawn.values())
    for y, (scenario, label) in zip(_centers(len(labels)), labels.items(), strict=True):
        yield _text(left - 8, y, label, "label")
        for server, offset in (("trioetcd", -7.5), ("etcd", 7.5)):
            row = drawn[scenario, server]
            seconds = _median(row[column])
            width = seconds / longest * longest_bar
            outcome = ", some fail" if column != _FIRST_WRITE and row["errors"] != "0" else ""
            yield _bar(left, y + offset, width, server)
            yield _text(left + width + 6, y + offset, f"{seconds:.2f} {server}{outcome}", "value")


def _ratios(rows: list[Row]) -> dict[str, float]:
    rates = {(row["workload"], row["callers"]): _median(rate) for row in rows if (rate := row["rate (range)"])}
    (latency,) = (_median(row["p50 (range)"]) for row in rows if row["workload"] == "steady")
    return {"Ten workloads": rates["geometric mean", ""], "One writer": rates["update", "1"], "Light load": 1 / latency}


def _speeds(ratios_by_disk: dict[str, dict[str, float]]) -> Iterator[str]:
    labels_end, parity, pixels_per_unit = 184, 296, 190
    bars = [(f"{name}, {disk}", ratio) for disk, ratios in ratios_by_disk.items() for name, ratio in ratios.items()]
    yield f'<rect class="etcd" x="{parity - 1}" y="{_TOP}" width="2" height="{_BOTTOM - _TOP}"/>'
    yield _text(parity - 12, _BOTTOM + 10, "etcd", "note")
    for y, (label, ratio) in zip(_centers(len(bars)), bars, strict=True):
        start, end = sorted((parity, parity + (ratio - 1) * pixels_per_unit))
        yield _text(labels_end, y, label, "label")
        yield _bar(start, y, end - start, "trioetcd")
        yield _text(end + 8, y, f"{ratio:.2f}", "value")


def _rows(results: str, heading: str) -> list[Row]:
    """Return the rows of the last table under a heading."""
    (section,) = re.findall(rf"^### {heading}\n(.*?)^#", results, re.MULTILINE | re.DOTALL)
    *_, table = re.findall(r"(?:^\|.*\n)+", section, re.MULTILINE)
    header, _rule, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in table.splitlines())
    return [dict(zip(header, row, strict=True)) for row in rows]


def _median(cell: str) -> float:
    return float(cell.split(maxsplit=1)[0])


def _centers(count: int) -> list[float]:
    return [_TOP + (row + 0.5) * (_BOTTOM - _TOP) / count for row in range(count)]


def _bar(x: float, center_y: float, width: float, server: str) -> str:
    return f'<rect class="{server}" x="{x:.1f}" y="{center_y - 6.5:.1f}" width="{width:.1f}" height="13"/>'


def _text(x: float, y: float, text: str, style: str) -> str:
    return f'<text class="{style}" x="{x:.1f}" y="{y:.1f}">{text}</text>'


if __name__ == "__main__":
    CHART.write_text(draw(RESULTS.read_text(encoding="utf-8")), encoding="utf-8")
