"""The command line of `python -m bench`."""

import argparse
import math
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from bench.clusters import KINDS
from bench.floods.report import SCENARIOS as FLOOD_SCENARIOS
from bench.go_generator import LINES, LOADS, STANDARD_LINES
from bench.lists.shapes import SHAPES
from bench.shapes.lines import LINES as SHAPE_LINES
from bench.work.traffic import LINES as WORK_LINES

SCENARIOS = ("kill", "freeze", "partition", "restart", *LOADS, *FLOOD_SCENARIOS)
EXAMPLES = """examples:
    python -m bench workloads
    python -m bench workloads --fsync-ms 3 --objects 4000
    python -m bench workloads --servers HEAD~1,trioetcd --lines update,list
    python -m bench workloads --servers trioetcd --lines update --rounds 1 --profile
    python -m bench work --servers HEAD,trioetcd --lines update-1 --profile
    python -m bench stress --scenarios kill,freeze --faults 10
    python -m bench stress --scenarios heavy --servers etcd,HEAD,trioetcd

An error response or a lost event fails the benchmark.
"""


@dataclass(frozen=True, kw_only=True)
class Options:
    """Parsed arguments. `kinds` lists the servers: etcd first, then git revisions, then this work tree."""

    benchmarks: tuple[str, ...]
    kinds: tuple[str, ...]
    seconds: float
    rounds: int
    members: int | None
    lines: tuple[str, ...]
    turns: int
    scenarios: tuple[str, ...]
    faults: int
    objects: int
    fsync_ms: float
    profile: bool
    scale: float
    soak_minutes: float | None
    out: Path
    json: Path | None


def parse_arguments(benchmarks: Sequence[tuple[str, str]], arguments: Sequence[str] | None = None) -> Options:
    """Parse the command line. `benchmarks` has the name and description of each benchmark."""
    parser = _parser(benchmarks)
    given = vars(parser.parse_args(arguments))
    names = [name for name, _ in benchmarks]
    given["benchmarks"] = tuple(given["benchmarks"] or names)
    lines = {("work",): WORK_LINES, ("lists",): SHAPES, ("shapes",): SHAPE_LINES}.get(given["benchmarks"], LINES)
    known = {"benchmarks": names, "lines": lines, "scenarios": SCENARIOS}
    given["lines"] = given["lines"] or (STANDARD_LINES if lines is LINES else lines)
    with_revisions = {
        "workloads",
        "lists",
        "shapes",
        "work",
        "stress",
        "flood-rates",
        "sessions",
        "distance",
        "clients",
        "commands",
        "load",
        "maintenance",
        "standby",
    }
    if not with_revisions.issuperset(given["benchmarks"]):
        known["servers"] = KINDS
    if given["fsync_ms"] and given["benchmarks"] != ("workloads",):
        parser.error("--fsync-ms applies only to the `workloads` benchmark")
    if given["profile"] and given["benchmarks"] not in (("workloads",), ("work",)):
        parser.error("--profile applies only to the `workloads` and `work` benchmarks")
    for option, choices in known.items():
        if unknown := set(given[option]) - set(choices):
            parser.error(f"unknown {option}: {', '.join(sorted(unknown))}; choose from {', '.join(choices)}")
    for option in ("seconds", "rounds", "turns", "faults", "members", "objects", "scale", "soak_minutes"):
        if given[option] is not None and not 0 < given[option] < math.inf:
            parser.error(f"--{option.replace('_', '-')} must be positive")
    if not 0 <= given["fsync_ms"] < math.inf:
        parser.error("--fsync-ms must be zero or positive")
    servers = dict.fromkeys(given.pop("servers"))
    given["kinds"] = tuple(sorted(servers, key=lambda name: (name != "etcd", name == "trioetcd")))
    given["lines"] = tuple(line for line in lines if line in given["lines"])
    return Options(**given)


def _parser(benchmarks: Sequence[tuple[str, str]]) -> argparse.ArgumentParser:
    listing = "\n".join(f"    {name:14}{description}" for name, description in benchmarks)
    parser = argparse.ArgumentParser(
        prog="python -m bench",
        description=f"Compare trioetcd with etcd under the same load.\n\nbenchmarks:\n{listing}",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("benchmarks", nargs="*", metavar="BENCHMARK", help="benchmarks to run (default: all)")
    add("--servers", type=_names, default=KINDS, help="default: etcd,trioetcd; some also accept git revisions")
    add("--seconds", type=float, default=3.0, help="duration of each measurement (default: 3)")
    add("--rounds", type=int, default=2, help="number of rounds; the order of the servers alternates (default: 2)")
    add("--members", type=int, help="cluster size (default: 3 for `workloads` and `rewrite`, otherwise 1)")
    add("--out", type=Path, default=Path(__file__).parent / "out", metavar="DIR", help="default: bench/out")
    add("--json", type=Path, metavar="FILE", help="also write all results of this run to one file")

    add = parser.add_argument_group("options for `workloads`").add_argument
    add(
        "--lines",
        type=_names,
        help=f"any of {', '.join(LINES)} (default: all but compact); for `work`: {', '.join(WORK_LINES)}; "
        f"for `lists`: {', '.join(SHAPES)}; for `shapes`: {', '.join(SHAPE_LINES)}",
    )
    add(
        "--turns",
        type=int,
        default=3,
        help="turns per measurement, also for `lists`, `shapes`, `commands`, `libraries`, `distance` and `flood-rates` "
        "(default: 3)",
    )
    add("--objects", type=int, default=20_000, help="number of objects (default: 20,000)")
    add("--fsync-ms", type=float, default=0.0, help="latency to add to every fsync; requires strace")
    add(
        "--profile",
        action="store_true",
        help="write a py-spy profile of each member and line to DIR/profiles; for `work`, list the costliest functions",
    )

    add = parser.add_argument_group("options for `stress` and `flood-rates`").add_argument
    add(
        "--scenarios",
        type=_scenarios,
        default=SCENARIOS,
        help=f"any of {', '.join(SCENARIOS)} (default: all); `heavy` selects all of that name",
    )
    add("--faults", type=int, default=3, help="leader failures per round (default: 3)")

    add = parser.add_argument_group("options for the other benchmarks").add_argument
    add(
        "--scale",
        type=float,
        default=1.0,
        help="size factor for lists, shapes, commands, libraries, stress, sessions, distance, rewrite, "
        "capacity, maintenance, burst, standby, "
        "restore and browse",
    )
    add("--soak-minutes", type=float, help="run `rewrite` for this long, with live data at 70%% of the quota")
    return parser


def _scenarios(text: str) -> tuple[str, ...]:
    return tuple(one for name in _names(text) for one in (FLOOD_SCENARIOS if name == "heavy" else (name,)))


def _names(text: str) -> tuple[str, ...]:
    return tuple(text.split(","))
