"""Formats tables and human-readable sizes."""

import math
import unicodedata
from collections.abc import Sequence
from typing import Final

from trioetcd.util.terminal import escape_line

_UNITS: Final = ("B", "kB", "MB", "GB", "TB", "PB", "EB")


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Draw a framed table with centered upper-case headings and right-aligned, escaped cells."""
    rows = [[escape_line(cell) for cell in row] for row in rows]
    titles = [title.upper().replace("_", " ") for title in head]
    widths = [max(map(_width, column)) + 2 for column in zip(titles, *rows, strict=True)]

    def line(left: str, middle: str, right: str) -> str:
        return left + middle.join("─" * width for width in widths) + right

    rendered = [line("┌", "┬", "┐"), "│" + "│".join(map(_centered, titles, widths, strict=True)) + "│"]
    if rows:
        rendered.append(line("├", "┼", "┤"))
        rendered += ["│" + "│".join(map(_right, row, widths, strict=True)) + "│" for row in rows]
    return "\n".join([*rendered, line("└", "┴", "┘")])


def human_bytes(size: int) -> str:
    """Format a size in SI units: `20 kB`, `2.1 GB`."""
    if size < 10:
        return f"{size} B"
    power = min(int(math.log(size, 1000)), len(_UNITS) - 1)
    value = math.floor(size / 1000**power * 10 + 0.5) / 10
    return f"{value:.1f} {_UNITS[power]}" if value < 10 else f"{value:.0f} {_UNITS[power]}"


def _width(text: str) -> int:
    return sum(2 if unicodedata.east_asian_width(character) in "WF" else 1 for character in text)


def _centered(text: str, width: int) -> str:
    space = width - _width(text)
    return " " * (space // 2) + text + " " * (space - space // 2)


def _right(text: str, width: int) -> str:
    return " " * (width - _width(text) - 1) + text + " "
