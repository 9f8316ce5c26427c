"""Runs the long checks that CI leaves out, one after another, and prints one summary.

Results are saved after each check, so the same command resumes after an interruption. A result counts only for the
source that it was made with. A failed check is not repeated, because another seed would hide the failure: fix the
source, or replay it with the command in the summary. To use more cores, run several commands with different names.
"""
# ruff: noqa: T201

from __future__ import annotations

import argparse
import hashlib
import json
import secrets
import shlex
import subprocess
import sys
import time
from pathlib import Path

from tests.fuzz.targets import TARGETS
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import SKIPPED_EXIT_CODE
from tests.pythons import VERSIONS
from tests.standby.sequences import STARTS
from tests.starts.cases import SUITES
from tests.starts.limits import cases_to_compare
from tests.starts.table import read_table

SEEDED_SECONDS = {
    **dict.fromkeys(
        ("standby", "backup", "member-mistakes", "routine-events", "standby-mistakes", "backup-mistakes", "engine"), 600
    ),
    **dict.fromkeys(("state", "wal", "members", "accounts"), 120),
}
SIMULATION_BATCHES, BATCH_SEEDS = 10, 100
MUTANT_PARTS = 8


def checks(seed):
    """Return the arguments of `python -m tests` for each check. Long ones are split, so that little work is lost."""
    batches = (("--seed", seed + number * BATCH_SEEDS, "--count", BATCH_SEEDS) for number in range(SIMULATION_BATCHES))
    cells = read_table()
    compared = [name for name, suite in SUITES.items() if cases_to_compare(suite, cells)]
    found = {
        **{f"python {version}": ("python", version) for version in VERSIONS},
        "stale-names": ("stale-names",),
        "stale-names mixed": ("stale-names", "--mixed"),
        **{f"answers {wire}": ("answers", "--wire", wire) for wire in ("grpc", "json")},
        **{f"command-answers {wire}": ("command-answers", "--wire", wire) for wire in ("grpc", "json")},
        **{f"starts {name}": ("starts", "--suite", name) for name in SUITES},
        **{f"compared {name}": ("starts", "--compare", "--suite", name) for name in compared},
        "starts root-password": ("starts", "--root-password", "--states", "IE"),
        **{f"standby-sequences {name}": ("standby-sequences", "--start", name) for name in STARTS},
        **{
            f"simulation {number}": ("simulation", *batch, "--seconds", 9999, "--keep-going")
            for number, batch in enumerate(batches, 1)
        },
        "coverage": ("coverage", "--seed", seed, "--count", 100, "--seconds", 9999),
        **{name: (name, "--seed", seed, "--seconds", seconds) for name, seconds in SEEDED_SECONDS.items()},
        "raft": ("raft", "--start", seed, "--seeds", 3000, "--jobs", 1),
        **{name: (name, "--seed", seed) for name in ("faults", "soak")},
        **{name: (name,) for name in ("leases", "kubelet", "long-tests")},
        **{f"fuzz {name}": ("fuzz", name) for name in TARGETS},
        **{
            f"mutants {part}": ("mutants", "--seed", seed, "--part", part, MUTANT_PARTS)
            for part in range(1, MUTANT_PARTS + 1)
        },
    }
    return {name: [*map(str, words)] for name, words in found.items()}


def source_digest():
    files = sorted(path for folder in ("trioetcd", "tests") for path in (REPOSITORY / folder).rglob("*.py"))
    files += sorted(path for path in (REPOSITORY / "contrib").rglob("*") if path.is_file())
    return hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()[:12]


def write_atomically(path, text):
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def run_checks(folder, names, *, source, keeps_earlier=False, program=(sys.executable, "-m", "tests")):
    """Run the checks that have no result yet, print the summary, and return whether all checks have passed.

    A check that this machine cannot run is named as skipped, does not fail the release, and is tried again next time.
    """
    folder.mkdir(parents=True, exist_ok=True)
    if not (seed := folder / "seed").exists():
        write_atomically(seed, str(secrets.randbelow(10**9)))
    everything = checks(int(seed.read_text()))

    def path_of(name, suffix):
        return folder / f"{name.replace(' ', '-')}{suffix}"

    def result_of(name, *, keeps_earlier=keeps_earlier):
        """Return the result of a check if it counts, or else None."""
        if not path_of(name, ".json").exists():
            return None
        result = json.loads(path_of(name, ".json").read_text())
        return result if result["source"] == source or (keeps_earlier and result["passed"]) else None

    skipped = []
    for name, words in everything.items():
        is_named = name in names or words[0] in names
        if (is_named or not names) and result_of(name, keeps_earlier=keeps_earlier and not is_named) is None:
            print(f"Running {name}; its output is in {path_of(name, '.log')}", flush=True)
            began = time.monotonic()
            with path_of(name, ".log").open("wb") as output:
                done = subprocess.run([*program, *words], stdout=output, stderr=output, cwd=REPOSITORY, check=False)
            if done.returncode == SKIPPED_EXIT_CODE:
                skipped.append(name)
                continue
            result = {"passed": not done.returncode, "seconds": time.monotonic() - began, "source": source}
            write_atomically(path_of(name, ".json"), json.dumps(result))
    results = {name: result for name in everything if (result := result_of(name)) is not None}
    width = max(map(len, everything)) + 2
    for name, words in everything.items():
        outcome = "SKIPPED; its log says why" if name in skipped else "not run"
        if name in results:
            outcome = f"{'passed' if results[name]['passed'] else 'FAILED'} in {results[name]['seconds']:.0f} s"
            outcome += "" if results[name]["source"] == source else " (earlier source)"
        print(f"{name:{width}}{outcome:36}python -m tests {shlex.join(words)}")
    passed = sum(result["passed"] for result in results.values())
    exceptions = f"; skipped: {', '.join(skipped)}" if skipped else ""
    print(f"{passed} of {len(everything)} checks passed on source {source}{exceptions}")
    return passed + len(set(skipped) - results.keys()) == len(everything)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", help="run only these checks, or groups such as `fuzz` (default: all)")
    parser.add_argument("--folder", type=Path, default=REPOSITORY / ".release", help="where results and logs are kept")
    parser.add_argument(
        "--keep-earlier", action="store_true", help="count passes on earlier source, except for the named checks"
    )
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - {part for name, words in checks(0).items() for part in (name, words[0])}:
        parser.error(f"unknown checks: {', '.join(sorted(unknown))}")
    source = source_digest()
    return int(not run_checks(arguments.folder, arguments.names, source=source, keeps_earlier=arguments.keep_earlier))


if __name__ == "__main__":
    sys.exit(main())
