"""Programs built from Go modules: the newest etcd, its command lines and benchmark, and the Go clients of this folder.

`go.mod` and `go.sum` of each module pin what is built. `python -m tests.harness.programs` builds all of it, which takes
minutes the first time; tests build what is missing. A program is kept outside the work tree, under a digest of its
sources, so all clones share it.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import time
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tests.harness.tiers import require

GO_MODULES = Path(__file__).parents[1] / "clients"
CACHE_VARIABLE = "XDG_CACHE_HOME"
BUILD_SECONDS_MAX = 1800


class Program(NamedTuple):
    """A package of one of the modules below this folder. A `test` is a binary of Go tests."""

    module: str
    package: str
    test: bool = False


PROGRAMS = {
    "etcd": Program("go", "go.etcd.io/etcd/server/v3"),
    "etcdctl": Program("go", "go.etcd.io/etcd/etcdctl/v3"),
    "etcdutl": Program("go", "go.etcd.io/etcd/etcdutl/v3"),
    "benchmark": Program("go", "go.etcd.io/etcd/v3/tools/benchmark"),
    "clientv3": Program("go", "./clientv3", test=True),
    "recipes": Program("go", "./recipes"),
    "workloads": Program("go", "./workloads"),
    "kubernetes": Program("kubernetes", ".", test=True),
}


class BuildError(RuntimeError):
    """Go did not build a program; the message quotes it."""


def cache_folder() -> Path:
    """Return the folder of programs and clients that are not in this environment."""
    return Path(os.environ.get(CACHE_VARIABLE) or Path.home() / ".cache") / "trioetcd-tests"


@cache
def program(name: str) -> Path:
    """The path of a program, built if need be. FileNotFoundError where there is no Go, `BuildError` when it fails."""
    go = require("go")
    wanted = PROGRAMS[name]
    folder = cache_folder()
    path = folder / f"{name}-{_digest(wanted)}"
    if path.exists():
        return path
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # another run may build the same
        if not path.exists():
            _build(go, wanted, path)
    return path


def _build(go: str, wanted: Program, path: Path) -> None:
    unfinished = path.with_suffix(".unfinished")
    command = [go, *(("test", "-c") if wanted.test else ("build",)), "-buildvcs=false", "-ldflags=-s -w"]
    done = subprocess.run(
        [*command, "-o", str(unfinished), wanted.package],
        cwd=GO_MODULES / wanted.module,
        capture_output=True,
        text=True,
        timeout=BUILD_SECONDS_MAX,
        check=False,
    )
    if done.returncode:
        raise BuildError(f"go did not build {wanted.package}:\n{done.stdout}{done.stderr}")
    unfinished.rename(path)


def _digest(wanted: Program) -> str:
    """Of the versions that the module pins, and of the package's source where it is ours."""
    module = GO_MODULES / wanted.module
    sources = [module / "go.mod", module / "go.sum"]
    if wanted.package.startswith("."):
        sources += sorted((module / wanted.package).glob("*.go"))
    return hashlib.sha256(b"".join(source.read_bytes() for source in sources)).hexdigest()[:16]


def main() -> int:
    """Build everything; say what is there."""
    if shutil.which("go") is None:
        print("SKIPPED: no Go on the path; tests that need its programs are skipped")
        return 0
    for name in PROGRAMS:
        began = time.monotonic()
        print(f"{name}: {program(name)} ({time.monotonic() - began:.0f} s)", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
