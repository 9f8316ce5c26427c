"""The duration of whole commands, compared with etcdctl and etcdutl: a `get`, a long list, and restores.

All clients call the same etcd member without TLS, and must print the same output. All stores are old ones.
A restore lasts until the restored member has answered a read, because that is what an operator waits for.
"""

import base64
import math
import os
import resource
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from bench.clusters import configure
from bench.measure import BenchError, cpu_seconds
from bench.options import Options
from bench.tables import Figures, Samples, comparisons
from tests.harness import old_store
from tests.harness.calls import call
from tests.harness.programs import program
from tests.harness.servers import REPOSITORY, Server, running

COLUMNS = {"ms": "ms", "cpu_ms": "CPU ms"}
LISTED_KEYS = 20_000
GETS = {"get": ("/k/00000000",), "get-prefix": ("/k/", "--prefix")}
RESTORES = {"restore-small": (200_000, 100), "restore-large": (50_000, 4096)}
"""The number of keys, and the size of their values."""
_GETS_PER_TURN = 3
_FIRST_KEY = base64.b64encode(b"/k/00000000").decode()


def measure(options: Options) -> dict[str, Any]:
    samples: Samples = {name: {line: [] for line in (*GETS, *RESTORES)} for name in options.kinds}
    with tempfile.TemporaryDirectory(prefix="bench-commands-") as folder:
        snapshot = Path(folder, "old.db")
        servers = {name: configure(name, 1, Path(folder, str(n)))[0] for n, name in enumerate(options.kinds)}

        def alternate(line: str, turns: int, run: Callable[[Server], Figures]) -> None:
            for turn in range(turns):
                for name in options.kinds[::-1] if turn % 2 else options.kinds:
                    samples[name][line].append(run(servers[name]))

        _write(snapshot, math.ceil(LISTED_KEYS * options.scale), 100)
        (member,) = configure("etcd", 1, Path(folder, "member"))
        old_store.restore(snapshot, member)
        with running(member):
            for server in servers.values():  # the first use of a tree compiles it
                _restore(snapshot, server)
                _run([*client_command(server), "get", "a", f"--endpoints={member.client_url}"])
            for line, arguments in GETS.items():
                words = ["get", *arguments, f"--endpoints={member.client_url}"]
                _, expected = _run([*client_command(member), *words])
                alternate(line, _GETS_PER_TURN * options.turns, partial(_get, words, expected))
        for line, (keys, value_bytes) in RESTORES.items():
            _write(snapshot, math.ceil(keys * options.scale), value_bytes)
            alternate(line, options.turns, partial(_restore, snapshot))
    return {"settings": {"turns": options.turns, "scale": options.scale}, "samples": samples}


def _write(snapshot: Path, keys: int, value_bytes: int) -> None:
    """Half of each value is compressible."""
    random = Random(1)
    numbers = random.sample(range(keys), keys)
    pairs = ((b"/k/%08d" % number, random.randbytes(value_bytes // 2).ljust(value_bytes)) for number in numbers)
    old_store.write(snapshot, old_store.scatter(pairs, keys))
    os.sync()


def client_command(server: Server) -> Sequence[str]:
    return server.command[: server.command.index("serve")] if "serve" in server.command else [str(program("etcdctl"))]


def _get(words: Sequence[str], expected: bytes, server: Server) -> Figures:
    figures, output = _run([*client_command(server), *words])
    if not output or output != expected:
        raise BenchError(f"`{' '.join(words)}` printed nothing, or not what etcdctl prints")
    return figures


def _restore(snapshot: Path, server: Server) -> Figures:
    figures, _ = _run(old_store.restore_command(snapshot, server))
    began = time.monotonic()
    with running(server):
        if not call(server, "/v3/kv/range", {"key": _FIRST_KEY}).get("kvs"):
            raise BenchError(f"{server.kind} does not serve the restored keys")
        figures["ms"] += (time.monotonic() - began) * 1e3
        figures["cpu_ms"] += cpu_seconds(server.pid) * 1e3
    shutil.rmtree(server.data_dir)
    return figures


def _run(command: Sequence[str]) -> tuple[Figures, bytes]:
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": "", "PYTHONUNBUFFERED": ""}
    began, cpu_before = time.monotonic(), _cpu_seconds_of_children()
    done = subprocess.run(command, cwd=REPOSITORY, env=environment, capture_output=True, check=False)
    figures = {"ms": (time.monotonic() - began) * 1e3, "cpu_ms": (_cpu_seconds_of_children() - cpu_before) * 1e3}
    if done.returncode:
        raise BenchError(f"`{' '.join(command)}` failed:\n{done.stderr.decode(errors='replace')[-2000:]}")
    return figures, done.stdout


def _cpu_seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def page(result: dict[str, Any]) -> str:
    return comparisons(result["samples"], {line: (line, "1") for line in (*GETS, *RESTORES)}, COLUMNS)
