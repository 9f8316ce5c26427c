"""Large transfers between one member and a distant client.

Each version of trioetcd is called by its own command line and library, and etcd by etcdctl and this tree's library.
"""

import json
import math
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from bench.clusters import KINDS, configure
from bench.commands import client_command
from bench.distance.members import RTT_SECONDS
from bench.measure import BenchError, run_generator
from bench.tables import Figures
from tests.harness import transfer
from tests.harness.relays import Link, Relays
from tests.harness.releases import extract_earlier_version
from tests.harness.servers import REPOSITORY, running

_WIDE = Link(delay_seconds=RTT_SECONDS / 2)
_NARROW = Link(delay_seconds=0.02, bytes_per_second=5e6 / 8)
_SECONDS_MAX = 120


@contextmanager
def serving(kind: str, folder: Path, scale: float) -> Iterator[dict[str, Callable[[], Figures]]]:
    """Start a member, and yield the function that measures each line. Keep their order: uploads enlarge a snapshot."""
    (server,) = configure(kind, 1, folder)
    tree = REPOSITORY if kind in KINDS else extract_earlier_version(folder / "client", kind)
    relays = Relays([])
    wide, narrow = (relays.client_url(server, link) for link in (_WIDE, _NARROW))
    stored, uploaded, probed = (math.ceil(megabytes * 1e6 * scale / transfer.VALUE_BYTES) for megabytes in (48, 30, 3))

    def run(*arguments: object) -> Any:
        command = ["env", f"PYTHONPATH={tree}", sys.executable, transfer.__file__, *map(str, arguments)]
        return json.loads(run_generator(command, seconds_max=_SECONDS_MAX)[0])

    def save(url: str) -> Figures:
        path, began = folder / "snapshot.db", time.monotonic()
        command = [*client_command(server), "snapshot", "save", str(path), f"--endpoints={url}"]
        run_generator(["env", "PYTHONDONTWRITEBYTECODE=", *command], seconds_max=_SECONDS_MAX)
        seconds, size = time.monotonic() - began, path.stat().st_size
        path.unlink()
        if size < stored * transfer.VALUE_BYTES:
            raise BenchError(f"the snapshot has only {size} bytes")
        return {"round_trips": seconds / RTT_SECONDS, "bytes": size}

    def upload() -> Figures:
        return {"round_trips": run(wide, "upload", "uploaded/", uploaded, "alone") / RTT_SECONDS}

    def longest_wait(direction: str) -> Figures:
        return {request: max(waits) for request, waits in run(narrow, direction, "stored/", probed, "probed").items()}

    with running(server), relays.running():
        run(server.client_url, "upload", "stored/", stored, "alone")
        save(server.client_url)  # the first use of a tree compiles it
        yield {
            f"A distant `snapshot save` of {_size(stored)}": partial(save, wide),
            f"A distant upload of {_size(uploaded)} in concurrent puts": upload,
            f"a download of {_size(probed)}": partial(longest_wait, "download"),
            f"an upload of {_size(probed)}": partial(longest_wait, "upload"),
        }


def _size(values: int) -> str:
    return f"{values * transfer.VALUE_BYTES / 1e6:g} MB"
