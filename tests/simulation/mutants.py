"""Plant one bug at a time in a temporary copy of the package, and report how many seeds it takes to find it."""
# ruff: noqa: T201

from __future__ import annotations

import argparse
import ast
import os
import re
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.simulation.planted_bugs import BUGS, Bug

ROOT = Path(__file__).resolve().parents[2]


@cache
def _code(path: Path) -> str:
    """Return a module without comments, docstrings or formatting."""
    tree = ast.parse(path.read_text())
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            node.value.value = ""
    return ast.unparse(tree)


def mutate(bug: Bug, root: Path = ROOT) -> tuple[Path, str]:
    """Return the module that a bug belongs in, and its source with the bug."""
    modules = (root / "trioetcd").rglob(f"{bug.module}.py")
    places = [path for path in modules for _ in range(_code(path).count(bug.old))]
    if len(places) != 1:
        raise LookupError(f"{bug.name}: {bug.old!r} occurs {len(places)} times in {bug.module}.py; update the bug")
    return places[0], _code(places[0]).replace(bug.old, bug.new)


def simulate(root: Path, *arguments: str) -> tuple[int, str] | None:
    """Run the simulator in `root`, and return the failing seed and its symptom, if any."""
    command = [sys.executable, "-m", "tests.simulation", "--no-reduce", *arguments]
    environment = os.environ | {"PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": "1", "PYTHONPATH": str(root)}
    done = subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True, check=False)
    if failure := re.search(r"FAILED seed (\d+): (.*)", done.stdout):
        return int(failure[1]), failure[2]
    if done.returncode:
        raise RuntimeError(f"the simulator did not run:\n{done.stderr}")
    return None


@cache
def passes_unmodified(root: Path, seed: int) -> bool:
    return simulate(root, f"--seed={seed}", "--count=1") is None


def hunt(bug: Bug, root: Path, seconds: float) -> bool:
    path, source = mutate(bug, root)
    original = path.replace(root / "original")
    path.write_text(source)
    found = simulate(root, "--seed=0", f"--seconds={seconds}")
    original.replace(path)
    if found is None:
        print(f"{bug.name:38} SURVIVED {seconds:g} CPU-seconds", flush=True)
        return False
    seed, symptom = found
    if not passes_unmodified(root, seed):
        print(f"{bug.name:38} UNDECIDED: seed {seed} also fails without the bug", flush=True)
        return False
    print(f"{bug.name:38} {seed + 1:3} seeds  {symptom[:100]}", flush=True)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="the bugs to plant (default: all)")
    parser.add_argument("--seconds", type=float, default=300, help="CPU time for each bug (default: 300)")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - {bug.name for bug in BUGS}:
        parser.error(f"unknown bugs: {', '.join(sorted(unknown))}")
    bugs = [bug for bug in BUGS if not arguments.names or bug.name in arguments.names]
    with TemporaryDirectory() as folder:
        for package in ("trioetcd", "tests"):
            shutil.copytree(ROOT / package, Path(folder, package))
        subprocess.run([sys.executable, "-m", "compileall", "-q", "trioetcd"], cwd=folder, check=True)
        found = sum(hunt(bug, Path(folder), arguments.seconds) for bug in bugs)
    print(f"Found {found} of {len(bugs)} planted bugs.")
    return 0 if found == len(bugs) else 1


if __name__ == "__main__":
    sys.exit(main())
