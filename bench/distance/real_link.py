"""Lease renewals beside large transfers, over the kernel's TCP on a narrow link.

A relay accepts whatever it is sent, so it never fills a socket. It therefore hides the queues of client and server.
Each version of trioetcd is called by its own library, and etcd by this tree's.
"""

import json
import math
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from bench.clusters import KINDS, configure
from bench.distance import renewals
from bench.measure import run_generator
from bench.tables import Figures
from tests.harness.certificates import Certificates
from tests.harness.namespaces import NEAR_ADDRESS, limited_link
from tests.harness.releases import extract_earlier_version
from tests.harness.servers import REPOSITORY, running

MBIT = 5
_QUEUE_MS = 100
_SECONDS_MAX = 180


def require_link() -> None:
    """Raise `Unavailable` if this machine cannot build the link."""
    with limited_link(MBIT, _QUEUE_MS):
        pass


@contextmanager
def serving(kind: str, folder: Path, scale: float) -> Iterator[dict[str, Callable[[], Figures]]]:
    """Yield the function that measures each line. It builds a new link, and starts the member at one end."""
    (plain,), (secured,) = (configure(kind, 1, folder / name) for name in ("plain", "tls"))
    tree = REPOSITORY if kind in KINDS else extract_earlier_version(folder / "client", kind)
    folder.mkdir(parents=True, exist_ok=True)
    certificates = Certificates(folder)
    certificates.secure([secured])
    variables = [f"{name}={value}" for name, value in (certificates.variables | {"PYTHONPATH": str(tree)}).items()]
    for server in (plain, secured):
        server.separate_http_port()
        flag = f"--listen-client-urls={server.client_url}"
        server.command = [part.replace("127.0.0.1", NEAR_ADDRESS) if part == flag else part for part in server.command]

    def measure(*arguments: object, has_tls: bool) -> Figures:
        server = secured if has_tls else plain
        url = server.client_url.replace("127.0.0.1", NEAR_ADDRESS)
        with limited_link(MBIT, _QUEUE_MS) as far, running(server):
            command = [*far, "env", *variables, sys.executable, renewals.__file__, url, *map(str, arguments)]
            figures: Figures = json.loads(run_generator(command, seconds_max=_SECONDS_MAX)[0])
        return figures

    lines: dict[str, Callable[[], Figures]] = {}
    for load, tasks, repeats, full_bytes in (("puts", 16, 1, 1e6), ("gets", 8, 4, 5e5)):
        size = math.ceil(full_bytes * scale)
        for has_tls in (False, True):
            name = f"{tasks} {load} of {size / 1e6:g} MB{', with TLS' if has_tls else ''}"
            lines[name] = partial(measure, load, tasks, repeats, size, has_tls=has_tls)
    yield lines
