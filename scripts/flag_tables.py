"""Generates the flag tables in docs/CONFIGURATION.md. Run `python -m scripts.flag_tables` to update them."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from trioetcd.config.feature_gates import GATES, NEVER, WITHOUT_EFFECT
from trioetcd.config.flag import Flag, Kind
from trioetcd.config.flags import BY_NAME, SECTIONS
from trioetcd.config.unserved import IGNORED, REFUSED

PAGE = Path(__file__).parents[1] / "docs" / "CONFIGURATION.md"
HEADING = "## All flags\n"


def tables() -> str:
    """Return the generated part of the page, starting at `HEADING`."""
    return "\n".join((HEADING, *_lines()))


def _lines() -> Iterator[str]:
    yield "If a flag has two names, the second is its name in etcd 3.5.\n"
    for title, flags in SECTIONS.items():
        yield from _table(title, flags)
    yield "### Feature gates\n"
    yield "| Gate | Equivalent flag |"
    yield "|---|---|"
    rows = {name: f"`--{BY_NAME[flag].names[-1]}`" for name, flag in GATES.items()}
    rows |= {name: f"rejected, because {reason}" for name, reason in NEVER.items()} | dict.fromkeys(
        WITHOUT_EFFECT, "no effect"
    )
    yield from (f"| `{name}` | {meaning} |" for name, meaning in sorted(rows.items()))
    yield ""
    yield from _reasons("Ignored flags", IGNORED)
    yield from _reasons("Rejected flags", REFUSED)


def _names(flag: Flag) -> str:
    return ", ".join(f"`--{name}`" for name in reversed(flag.names))


def _reasons(title: str, flags: tuple[Flag, ...]) -> Iterator[str]:
    """List flags that have no effect, and so no meaningful default, in one row for each reason."""
    yield f"### {title}\n"
    yield "| Flags | Reason |"
    yield "|---|---|"
    for reason in dict.fromkeys(flag.help for flag in flags):
        yield f"| {', '.join(_names(flag) for flag in flags if flag.help == reason)} | {reason} |"
    yield ""


def _table(title: str, flags: tuple[Flag, ...]) -> Iterator[str]:
    yield f"### {title}\n"
    yield "| Flag | Default | Description |"
    yield "|---|---|---|"
    for flag in flags:
        kind = "|".join(flag.choices) or ("" if flag.kind in (Kind.TEXT, Kind.SECRET) else flag.kind.value)
        kind = f" {kind}" if kind else ""
        default = f"`{flag.default}`" if flag.default else ""
        yield f"| {_names(flag)}{kind.replace('|', chr(92) + '|')} | {default} | {flag.help} |"
    yield ""


if __name__ == "__main__":
    page = PAGE.read_text()
    PAGE.write_text(page[: page.index(HEADING)] + tables())
