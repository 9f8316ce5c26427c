"""Generates the flag tables in docs/CONFIGURATION.md. Run `python -m tests.config.flag_tables` to update them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from trioetcd.config.feature_gates import GATES, NEVER, WITHOUT_EFFECT
from trioetcd.config.flag import Flag, Kind
from trioetcd.config.flags import BY_NAME, SECTIONS
from trioetcd.config.unserved import IGNORED, REFUSED

PAGE = Path(__file__).parents[2] / "docs" / "CONFIGURATION.md"
HEADING = "## All flags\n"


def tables() -> str:
    """Return the generated part of the page, starting at `HEADING`."""
    return "\n".join((HEADING, *_lines()))


def _lines() -> Iterator[str]:
    yield "If a flag has two names, the second is its name in etcd 3.5.\n"
    for title, flags in SECTIONS.items():
        yield from _table(title, flags, "Description")
    yield "### Feature gates\n"
    yield "| Gate | Equivalent flag |"
    yield "|---|---|"
    rows = {name: f"`--{BY_NAME[flag].names[-1]}`" for name, flag in GATES.items()}
    rows |= {name: f"rejected, because {reason}" for name, reason in NEVER.items()} | dict.fromkeys(
        WITHOUT_EFFECT, "no effect"
    )
    yield from (f"| `{name}` | {meaning} |" for name, meaning in sorted(rows.items()))
    yield ""
    yield from _table("Ignored flags", IGNORED, "Reason")
    yield from _table("Rejected flags", REFUSED, "Reason")


def _table(title: str, flags: tuple[Flag, ...], last_column: str) -> Iterator[str]:
    yield f"### {title}\n"
    yield f"| Flag | Default | {last_column} |"
    yield "|---|---|---|"
    for flag in flags:
        names = ", ".join(f"`--{name}`" for name in reversed(flag.names))
        kind = "|".join(flag.choices) or ("" if flag.kind in (Kind.TEXT, Kind.SECRET) else flag.kind.value)
        kind = f" {kind}" if kind else ""
        default = f"`{flag.default}`" if flag.default else ""
        yield f"| {names}{kind.replace('|', chr(92) + '|')} | {default} | {flag.help} |"
    yield ""


if __name__ == "__main__":
    page = PAGE.read_text()
    PAGE.write_text(page[: page.index(HEADING)] + tables())
