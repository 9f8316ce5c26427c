"""Markdown tables of results."""

import statistics
from collections.abc import Iterable, Sequence

Figures = dict[str, float]
Samples = dict[str, dict[str, list[Figures]]]
"""Each turn's figures, by server and workload."""
Labels = dict[str, tuple[str, str]]
"""The name and the number of callers to show for each workload."""

COLUMNS = {"rate": "ops/s", "p99_ms": "p99 ms", "cpu_us": "CPU µs/op", "peak_rss_mb": "peak RSS MB"}


def table(columns: Sequence[str], cells: Iterable[Sequence[str]]) -> str:
    """Format a Markdown table with aligned columns."""
    rows = [columns, *cells]
    widths = [max(len(row[column]) for row in rows) for column in range(len(columns))]
    texts = [
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |" for row in rows
    ]
    return "\n".join([texts[0], "|" + "|".join("-" * (width + 2) for width in widths) + "|", *texts[1:]])


def side_by_side(rows: tuple[tuple[str, str, str], ...], members: dict[str, dict[str, float]]) -> str:
    """Format a table with one column per server and their ratio. Each row is (label, figure name, format)."""
    cells = []
    for what, name, text in rows:
        values = [members[kind][name] for kind in members]
        both = len(values) == 2 and bool(values[0])
        ratio = f"{values[1] / values[0]:.2f}" if both else "-"
        cells.append((what, *(text.format(value) for value in values), ratio))
    return table(("", *members, "trioetcd / etcd"), cells)


def comparisons(samples: Samples, labels: Labels, columns: dict[str, str] = COLUMNS) -> str:
    """Compare the last server with each of the others.

    The median of the paired ratios is not the quotient of the servers' medians, so the two have separate tables.
    """
    *baselines, subject = samples
    names = [subject, *baselines]
    medians = [
        (*label, *(" / ".join(_median(samples[name][line], figure) for name in names) for figure in columns))
        for line, label in labels.items()
    ]
    parts = [
        f"{subject} / {name}:\n\n{_ratios(samples[subject], samples[name], labels, columns)}" for name in baselines
    ]
    if baselines:
        parts.append(f"Each server's own median, as {' / '.join(names)}:")
    return "\n\n".join([*parts, table(("workload", "callers", *columns.values()), medians)])


def _ratios(
    subject: dict[str, list[Figures]], baseline: dict[str, list[Figures]], labels: Labels, columns: dict[str, str]
) -> str:
    """Return a table with the median of the paired ratios, and their range for the first column."""
    header, footer = ["workload", "callers"], ["geometric mean", ""]
    rows = {line: list(label) for line, label in labels.items()}
    for number, (figure, title) in enumerate(columns.items()):
        medians = []
        for line, row in rows.items():
            pairs = zip(subject[line], baseline[line], strict=True)
            # A very short turn may use less than one CPU clock tick.
            ratios = [ours[figure] / theirs[figure] for ours, theirs in pairs if theirs[figure]] or [0.0]
            medians.append(statistics.median(ratios))
            spread = "" if number else f" ({min(ratios):.2f} to {max(ratios):.2f})"
            row.append(f"{medians[-1]:.2f}{spread}" if medians[-1] else "-")
        header.append(f"{title} ratio" if number else f"{title} ratio (range)")
        footer.append(f"{statistics.geometric_mean(medians):.2f}" if all(medians) else "-")
    return table(header, [*rows.values(), footer] if len(rows) > 1 else [*rows.values()])


def _median(turns: list[Figures], figure: str) -> str:
    return number_text(statistics.median(turn[figure] for turn in turns))


def ratio_text(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Format the median and the range of the ratios of paired turns."""
    ratios = [value / other for value, other in zip(ours, theirs, strict=True)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def number_text(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
