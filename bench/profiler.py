"""Samples the stacks of running members with py-spy."""

import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.measure import BenchError

SAMPLES_PER_SECOND = 100
IDLE = re.compile(r"_work \(.*/_thread_cache\.py")
"""An idle Trio worker thread. It waits for a lock, which py-spy can mistake for work."""

Stacks = list[tuple[list[str], int]]
"""Frames, outermost first, and the number of samples."""


@contextmanager
def profiling(pid: int, path: Path) -> Iterator[None]:
    """Sample a process during the block and write collapsed stacks, which speedscope and flamegraph.pl can read."""
    py_spy = shutil.which("py-spy", path=Path(sys.executable).parent) or shutil.which("py-spy")
    if py_spy is None:
        raise BenchError("py-spy is not installed: run `pip install --group bench`")
    path.parent.mkdir(parents=True, exist_ok=True)
    # --nonblocking does not attach with ptrace, so it also works while strace delays fsyncs.
    command = [py_spy, "record", f"--pid={pid}", f"--output={path}", f"--rate={SAMPLES_PER_SECOND}"]
    command += ["--format=raw", "--function", "--full-filenames", "--nonblocking"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            output = process.stdout.readline()  # py-spy prints a line when it starts sampling.
            yield
        finally:
            process.send_signal(signal.SIGINT)
        output += process.stdout.read()
    if process.returncode:
        raise BenchError(f"py-spy failed to sample process {pid}:\n{output[-2000:]}")


def read_stacks(path: Path) -> Stacks:
    rows = (line.rpartition(" ") for line in path.read_text(errors="replace").splitlines())
    return [(stack.split(";"), int(count)) for stack, _, count in rows if stack]


def hottest(stacks: Stacks, count: int = 15) -> str:
    """List the functions with the most self time, which includes the C code and system calls that they invoke."""
    samples = Counter[str]()
    for frames, seen in stacks:
        if not IDLE.search(frames[-1]):
            samples[re.sub(r"\(.*/(?=[^/]+/)", "(", frames[-1])] += seen
    return "\n".join(f"    {seen / samples.total():6.1%}  {frame}" for frame, seen in samples.most_common(count))
