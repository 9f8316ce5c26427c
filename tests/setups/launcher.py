"""Runs commands as real processes, without the cost of importing trioetcd in each.

The tables start thousands of commands and members. A helper process imports the package once, and forks for each of
them. `multiprocessing` has such a server too, but its children import the main module, and cannot be given a stdin.
"""

import atexit
import gc
import json
import os
import pkgutil
import runpy
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from importlib import import_module
from itertools import count
from pathlib import Path
from typing import Any

PATIENCE_SECONDS = 60
"""Only a failing test waits this long."""
_POLL_SECONDS = 0.01
_INHERITED = ("PATH", "LANG", "TMPDIR", "LD_LIBRARY_PATH")


def eventually[T](look: Callable[[], T], describe: Callable[[], str] = lambda: "") -> T:
    """Return the first true result."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (found := look()):
        assert time.monotonic() < deadline, f"still waiting after {PATIENCE_SECONDS} s\n{describe()}"
        time.sleep(_POLL_SECONDS)
    return found


@dataclass
class Process:
    launcher: Launcher
    words: Sequence[str]
    pid: int
    stem: Path
    code: int | None = None

    @property
    def stdout(self) -> str:
        return self.stem.with_suffix(".out").read_text(errors="replace")

    @property
    def stderr(self) -> str:
        return self.stem.with_suffix(".err").read_text(errors="replace")

    @property
    def output(self) -> str:
        return self.stdout + self.stderr

    def __str__(self) -> str:
        return f"trioetcd {' '.join(self.words)}\nexit code {self.code}\n{self.output[-3000:]}"

    def has_exited(self) -> bool:
        if self.code is None:
            self.code = self.launcher.request(pid=self.pid)
        return self.code is not None

    def wait(self) -> Process:
        eventually(self.has_exited, self.__str__)
        return self

    def succeed(self) -> str:
        """Wait for exit code 0, and return the standard output."""
        assert self.wait().code == 0, str(self)
        assert "Traceback" not in self.stderr, str(self)
        return self.stdout

    def until[T](self, look: Callable[[], T]) -> T:
        """Like `eventually`, but fail as soon as the process exits without a result."""

        def look_while_running() -> T:
            has_exited, found = self.has_exited(), look()
            assert found or not has_exited, str(self)
            return found

        return eventually(look_while_running, self.__str__)

    def expect(self, text: str) -> None:
        self.until(lambda: text in self.output)

    def stop(self, number: int = signal.SIGTERM) -> Process:
        if not self.has_exited():
            os.kill(self.pid, number)
        return self.wait()


class Launcher:
    """Created by `launching`."""

    def __init__(self, helper: subprocess.Popen[str], folder: Path) -> None:
        self._helper = helper
        self.folder = folder
        self._numbers = count()
        self.started: list[Process] = []

    def request(self, **fields: object) -> Any:
        print(json.dumps(fields), file=self._helper.stdin, flush=True)
        return json.loads(self._helper.stdout.readline())

    def start(
        self, words: Sequence[object], *, cwd: Path, variables: Mapping[str, str] | None = None, stdin: str = ""
    ) -> Process:
        stem, texts = self.folder / str(next(self._numbers)), [*map(str, words)]
        for suffix, content in ((".in", stdin), (".out", ""), (".err", "")):
            stem.with_suffix(suffix).write_text(content)
        pid = self.request(words=texts, cwd=str(cwd), variables=dict(variables or {}), stem=str(stem))
        self.started.append(Process(self, texts, pid, stem))
        return self.started[-1]

    @contextmanager
    def scope(self) -> Iterator[None]:
        """Kill the processes that the block leaves running."""
        first = len(self.started)
        try:
            yield
        finally:
            for process in self.started[first:]:
                process.stop(signal.SIGKILL)
            del self.started[first:]


@contextmanager
def launching(folder: Path, **variables: str) -> Iterator[Launcher]:
    """`folder` receives the output of the processes. `variables` are set before Python starts."""
    with subprocess.Popen(
        [sys.executable, "-m", __name__],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd=Path(__file__).parents[2],
        env={name: os.environ[name] for name in _INHERITED if name in os.environ} | variables,
    ) as helper:
        yield Launcher(helper, folder)


def _import_everything() -> None:
    import trioetcd

    for module in pkgutil.walk_packages(trioetcd.__path__, "trioetcd."):
        if not module.name.startswith(("trioetcd.__main__", "trioetcd.testing.")):
            import_module(module.name)


def _shorten_load_tests() -> None:
    from trioetcd.cli.check import datascale, perf

    # They have no flag for this, and would take a minute in each setup.
    perf._SECONDS, perf._LOADS["s"] = 1, perf._Load(puts_per_second=3, clients=2)
    datascale._SCALES["s"] = datascale._Scale(keys=3, clients=2)


def _fork_on_request() -> dict[str, Any]:
    """Return a request in each child. The helper itself exits at the end of its input, and kills its children."""
    running = set()
    for line in sys.stdin:
        request = json.loads(line)
        if "pid" in request:
            pid, status = os.waitpid(request["pid"], os.WNOHANG)
            running.discard(pid)
            response = os.waitstatus_to_exitcode(status) if pid else None
        elif response := os.fork():
            running.add(response)
        else:
            return request
        os.write(1, f"{json.dumps(response)}\n".encode())
    for pid in running:
        os.kill(pid, signal.SIGKILL)
    sys.exit()


def _become(*, words: list[str], cwd: str, variables: dict[str, str], stem: str) -> None:
    for descriptor, suffix in enumerate(("in", "out", "err")):
        opened = os.open(f"{stem}.{suffix}", os.O_WRONLY | os.O_APPEND if descriptor else os.O_RDONLY)
        os.dup2(opened, descriptor)
        os.close(opened)
    os.chdir(cwd)
    os.environ.update(variables)
    sys.argv = ["trioetcd", *words]
    sys.modules["__main__"].__package__ = None  # click would name the program after this module
    try:
        runpy.run_module("trioetcd", run_name="__main__")
    except SystemExit as stop:
        # Tearing down the interpreter would copy all of the helper's pages, and cost more than most commands.
        atexit._run_exitfuncs()
        sys.stdout.flush()
        os._exit(stop.code or 0)


if __name__ == "__main__":
    _import_everything()
    _shorten_load_tests()
    gc.freeze()  # a collection in a child would copy every page
    _become(**_fork_on_request())
