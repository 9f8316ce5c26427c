"""Runs the lines of `python -m bench distance` in alternating turns, and formats them. RESULTS.md describes them."""

import statistics
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.distance import clients, members, real_link
from bench.options import Options
from bench.tables import Figures, Samples, table
from tests.harness.tiers import Unavailable

_REAL_LINK = f"Longest wait of a renewal on a real link of {real_link.MBIT} Mbit/s"


def measure(options: Options) -> dict[str, Any]:
    samples: Samples = {kind: {} for kind in options.kinds}
    parts, skipped = [members.serving, clients.serving], ""
    try:
        real_link.require_link()
    except Unavailable as error:
        skipped = str(error)
    else:
        parts.append(real_link.serving)
    for serving in parts:
        with TemporaryDirectory(prefix="bench-distance-") as folder, ExitStack() as stack:
            lines = {
                kind: stack.enter_context(serving(kind, Path(folder, str(number)), options.scale))
                for number, kind in enumerate(options.kinds)
            }
            for line in lines[options.kinds[0]]:
                for turn in range(options.turns):
                    for kind in options.kinds[::-1] if turn % 2 else options.kinds:
                        samples[kind].setdefault(line, []).append(lines[kind][line]())
    return {"settings": {"turns": options.turns, "scale": options.scale}, "samples": samples, "skipped": skipped}


def page(result: dict[str, Any]) -> str:
    samples: Samples = result["samples"]

    def rows(figure: str, label: str = "") -> list[tuple[str, ...]]:
        names = [name for name, turns in next(iter(samples.values())).items() if figure in turns[0]]
        return [(label + name, *(_cell(lines[name], figure) for lines in samples.values())) for name in names]

    wide = table(("Round trips of 100 ms", *samples), rows("round_trips"))
    waits = rows("get", "A get during ") + rows("watch", "A new watch during ")
    narrow = table(("Longest wait at 5 Mbit/s and 40 ms, in seconds", *samples), waits)
    if result.get("skipped"):
        real = f"SKIPPED: {_REAL_LINK}: {result['skipped']}"
    else:
        renewals = rows("renewal", "Beside ") + rows("separate_renewal", "On a separate client, beside ")
        real = table((f"{_REAL_LINK}, in seconds", *samples), renewals)
    return f"{wide}\n\n{narrow}\n\n{real}\n\nMedians of the turns, with their range."


def _cell(turns: list[Figures], figure: str) -> str:
    values = [turn[figure] for turn in turns]
    text = f"{statistics.median(values):.1f} ({min(values):.1f} to {max(values):.1f})"
    failed = sum(turn.get("failed", 0) for turn in turns)
    return f"{text}; {failed} failed in {len(turns)} turns" if failed else text
