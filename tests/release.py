"""Runs the long checks that CI leaves out, and prints one summary.

It takes over two hours on two cores. The matrices and the random runs get a seeded share of a fixed CPU time.
`--full` runs them completely, and leaves out nothing for being unchanged or for having passed in CI.

Results are saved after each check, so the same command resumes after an interruption. A result counts only for the
source that it was made with. A failed check is not repeated, because another seed would hide the failure: fix the
source, or replay it with the command in the summary.
"""
# ruff: noqa: T201

import argparse
import hashlib
import json
import os
import re
import secrets
import shlex
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

from tests.changes import ci_record, has_changed
from tests.fuzz.sources import sources_of
from tests.fuzz.targets import TARGETS
from tests.harness.releases import PREVIOUS
from tests.harness.samples import DIFFERS
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import SKIPPED_EXIT_CODE
from tests.release_plan import CONTAINER_FILES, PYTHON_IN_CI, Lane, full_checks, routine_checks

_POLL_SECONDS = 0.02
_CLEANUP_SECONDS = 30
_EXTENT = re.compile(r"^(?:Sampled (.+)|(Seeds \d+ to \d+)|(\d+ seeds) passed|Done (\d+ runs))", re.MULTILINE)
"""The lines in which the runs report how far they got."""


def source_digest(root=REPOSITORY):
    files = sorted(path for folder in ("trioetcd", "tests") for path in (root / folder).rglob("*.py"))
    files += sorted(path for path in (root / "contrib").rglob("*") if path.is_file())
    files.append(root / "constraints.txt")
    return hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()[:12]


def write_atomically(path, text):
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


def seed_of(folder):
    folder.mkdir(parents=True, exist_ok=True)
    if not (seed := folder / "seed").exists():
        write_atomically(seed, str(secrets.randbelow(10**9)))
    return int(seed.read_text())


def next_check(waiting, running, jobs):
    """Return the name of the check to start now, if any. Both arguments map names to checks.

    The checks that run alone come first, in their order. Then one core works through those that need real time, and
    the others take the longest checks first, so that all finish together.
    """
    lanes = {check.lane for check in running.values()}
    if Lane.ALONE in lanes or len(running) >= jobs:
        return None
    for lane in Lane:
        names = [name for name, check in waiting.items() if check.lane is lane]
        if names and lane is Lane.BACKGROUND:
            return max(names, key=lambda name: waiting[name].minutes or 0)
        if names and lane not in lanes:
            return names[0]
    return None


def run_in_lanes(checks, start, jobs):
    """Yield the name, exit code and duration of each check as it ends. `start` returns a check's process."""
    waiting, processes = dict(checks), {}
    try:
        while waiting or processes:
            while name := next_check(waiting, {one: checks[one] for one in processes}, jobs):
                del waiting[name]
                processes[name] = start(name), time.monotonic()
            time.sleep(_POLL_SECONDS)
            for name, (process, began) in list(processes.items()):
                if process.poll() is not None:
                    del processes[name]
                    yield name, process.returncode, time.monotonic() - began
    finally:
        stop_checks([process for process, _ in processes.values()])  # an interrupted check has no result


def stop_checks(processes):
    """Ctrl-C has reached the checks too, so let them remove their containers and files. Another one kills them."""
    try:
        for process in processes:
            with suppress(subprocess.TimeoutExpired):
                process.wait(_CLEANUP_SECONDS)
    finally:
        for process in processes:
            process.kill()
            process.wait()


def extent_of(log):
    """Return how far a run has got, and how many of its cases need a review although they have passed."""
    extent = _EXTENT.search(log)
    reached = extent[extent.lastindex].lower() if extent else ""
    differing = sum(line.startswith(DIFFERS) for line in log.splitlines())
    return f"{reached}; review the {differing} that differ in its log" if differing else reached


def run_checks(folder, checks, names, *, source, jobs=2, keeps_earlier=False, program=(sys.executable, "-m", "tests")):
    """Run the checks that have no result yet, print the summary, and return whether all checks have passed.

    A check that this machine cannot run is named as skipped, does not fail the release, and is tried again next time.
    """

    def path_of(name, suffix):
        """A sample has files of its own, so that it neither counts as the full check nor replaces its result."""
        return folder / f"{name.replace(' ', '-')}{'-sample' if checks[name].sample else ''}{suffix}"

    def result_of(name, *, keeps_earlier=keeps_earlier):
        """Return the result of a check if it counts, or else None."""
        if not path_of(name, ".json").exists():
            return None
        result = json.loads(path_of(name, ".json").read_text())
        return result if result["source"] == source or (keeps_earlier and result["passed"]) else None

    def is_due(name):
        is_named = name in names or checks[name].words[0] in names
        return (is_named or not names) and result_of(name, keeps_earlier=keeps_earlier and not is_named) is None

    def start(name):
        print(f"Running {name}; its output is in {path_of(name, '.log')}", flush=True)
        command = [*(["nice"] if checks[name].lane is Lane.BACKGROUND else []), *program, *checks[name].words]
        with path_of(name, ".log").open("wb") as output:
            return subprocess.Popen(command, stdout=output, stderr=output, cwd=REPOSITORY)

    skipped = []
    with closing(run_in_lanes({name: checks[name] for name in filter(is_due, checks)}, start, jobs)) as ended:
        for name, code, seconds in ended:
            if code == SKIPPED_EXIT_CODE:
                skipped.append(name)
                continue
            reached = extent_of(path_of(name, ".log").read_text(errors="replace"))
            result = {"passed": not code, "seconds": seconds, "source": source, "reached": reached}
            write_atomically(path_of(name, ".json"), json.dumps(result))
    results = {name: result for name in checks if (result := result_of(name)) is not None}
    print_summary(checks, results, skipped, source)
    return sum(result["passed"] for result in results.values()) + len(set(skipped) - results.keys()) == len(checks)


def print_summary(checks, results, skipped, source):
    width = max(map(len, checks)) + 2
    for name, check in checks.items():
        outcome = "SKIPPED; its log says why" if name in skipped else "not run"
        if name in results:
            outcome = f"{'passed' if results[name]['passed'] else 'FAILED'} in {results[name]['seconds']:.0f} s"
            outcome += "" if results[name]["source"] == source else " (earlier source)"
        print(f"{name:{width}}{outcome:36}python -m tests {shlex.join(check.words)}")
    if samples := [name for name in results if checks[name].sample]:
        print("These checks ran only a sample:")
        for name in samples:
            print(f"  {name:{width}}{': '.join(filter(None, (checks[name].sample, results[name]['reached'])))}")
    passed = sum(result["passed"] for result in results.values())
    exceptions = f"; skipped: {', '.join(skipped)}" if skipped else ""
    print(f"{passed} of {len(checks)} checks passed on source {source}{exceptions}")


def plan_routine(seed):
    if not (needs_kubelet := has_changed(CONTAINER_FILES)):
        print(f"`kubelet` is left out, because the image and the manifests are those of {PREVIOUS}.")
    if has_ci_passed := (record := ci_record()) is not None and record.exists():
        print(f"`python {PYTHON_IN_CI}` is left out, because .ci/run has passed on this commit.")
    changed = [name for name in TARGETS if has_changed(sources_of(name))]
    return routine_checks(seed, changed_parsers=changed, needs_kubelet=needs_kubelet, has_ci_passed=has_ci_passed)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", help="run only these checks, or groups such as `fuzz` (default: all)")
    parser.add_argument("--full", action="store_true", help="sample nothing, which takes many hours")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="how many checks may run at the same time")
    parser.add_argument("--folder", type=Path, default=REPOSITORY / ".release", help="where results and logs are kept")
    parser.add_argument(
        "--keep-earlier", action="store_true", help="count passes on earlier source, except for the named checks"
    )
    arguments = parser.parse_args()
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    seed = seed_of(arguments.folder)
    checks = full_checks(seed) if arguments.full else plan_routine(seed)
    if unknown := set(arguments.names) - {part for name, check in checks.items() for part in (name, check.words[0])}:
        parser.error(f"unknown checks: {', '.join(sorted(unknown))}; choose from {', '.join(checks)}")
    options = {"source": source_digest(), "jobs": arguments.jobs, "keeps_earlier": arguments.keep_earlier}
    return int(not run_checks(arguments.folder, checks, arguments.names, **options))


if __name__ == "__main__":
    sys.exit(main())
