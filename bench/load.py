"""Puts, ranges and transactions through the JSON API of one member, with bodies of varying size.

etcd translates JSON to gRPC in a gateway, so these ratios do not apply to gRPC clients. A second table shows the cost
of many watchers (`json_watchers.py`).
"""

import itertools
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any

from bench import json_watchers
from bench.clusters import configure
from bench.generator import Loop, send_all
from bench.measure import cpu_seconds, percentile, status_bytes, wait_until_idle
from bench.options import Options
from bench.requests import b64, http_request
from bench.tables import Figures, Samples, comparisons
from tests.harness.servers import Server, running

CONNECTIONS = 64
KEYS = [f"/services/{'name-' * (number % 9)}{number}".encode() for number in range(1000)]
REQUESTS = 10_000  # replayed in a loop; enough that CPU caches do not inflate the results


def _put_body(key: bytes, random: Random) -> dict[str, str]:
    return {"key": b64(key), "value": b64(random.randbytes(random.randint(16, 2048)))}


def _put(random: Random) -> bytes:
    return http_request("/v3/kv/put", _put_body(random.choice(KEYS), random))


def _range(random: Random) -> bytes:
    return http_request("/v3/kv/range", {"key": b64(random.choice(KEYS))})


def _txn(random: Random) -> bytes:
    key = random.choice(KEYS)
    read = {"request_range": {"key": b64(key)}}
    exists = {"target": "VERSION", "result": "GREATER", "key": b64(key), "version": "0"}
    body = {"compare": [exists], "success": [{"request_put": _put_body(key, random)}, read], "failure": [read]}
    return http_request("/v3/kv/txn", body)


CALLS: dict[str, Callable[[Random], bytes]] = {"put": _put, "range": _range, "txn": _txn}


def measure(options: Options) -> dict[str, Any]:
    random = Random(0)
    setup = [http_request("/v3/kv/put", _put_body(key, random)) for key in KEYS]
    requests = {call: [make(random) for _ in range(REQUESTS)] for call, make in CALLS.items()}
    samples: Samples = {name: {call: [] for call in CALLS} for name in options.kinds}
    watches: Samples = {name: {"watch": []} for name in options.kinds}
    for _ in range(options.rounds):
        with ExitStack() as stack:
            servers = {}
            for name in options.kinds:
                folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-load-")))
                (servers[name],) = configure(name, 1, folder)
                stack.enter_context(running(servers[name]))
                send_all(servers[name].address, setup)
            for call, turn in itertools.product(CALLS, range(options.turns)):
                for name in options.kinds[::-1] if turn % 2 else options.kinds:
                    samples[name][call].append(_turn(servers[name], requests[call], options.seconds / options.turns))
            for turn in range(options.turns):
                for name in options.kinds[::-1] if turn % 2 else options.kinds:
                    watches[name]["watch"].append(json_watchers.turn(servers[name], options.seconds / options.turns))
    return {"settings": {"seconds": options.seconds, "rounds": options.rounds}, "samples": samples, "watches": watches}


def _turn(server: Server, requests: Sequence[bytes], seconds: float) -> Figures:
    loop, cpu_before, began = Loop(itertools.cycle(requests)), cpu_seconds(server.pid), time.perf_counter()
    loop.run(server.address, CONNECTIONS, seconds)
    elapsed = time.perf_counter() - began
    wait_until_idle([server.pid])
    return {
        "rate": len(loop.latencies) / elapsed,
        "p99_ms": percentile(sorted(loop.latencies), 0.99) * 1e3,
        "cpu_us": (cpu_seconds(server.pid) - cpu_before) / len(loop.latencies) * 1e6,
        "peak_rss_mb": status_bytes(server.pid, "VmHWM") / 1e6,
    }


def page(result: dict[str, Any]) -> str:
    calls = comparisons(result["samples"], {call: (call, str(CONNECTIONS)) for call in CALLS})
    watches = comparisons(result["watches"], {"watch": ("watch", str(json_watchers.WATCHERS))}, json_watchers.COLUMNS)
    return f"{calls}\n\n{watches}"
