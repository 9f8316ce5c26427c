"""Writes a member's data directory in which the release's own client has left a queue with items in every state."""

import subprocess
import sys

from tests.harness.servers import running
from tests.process.client import ALL_KEYS, call

_PROGRAM = """
import os, sys, time
from contextlib import ExitStack, suppress
from trioetcd.client import blocking

with blocking.connect([sys.argv[1]]) as client, ExitStack() as held:
    queue = client.queue("app/jobs")

    def retry(value, seconds):
        queue.put(value)
        with queue.claim() as item:
            item.retry_after(seconds)

    def hold(value):
        assert held.enter_context(queue.claim(ttl=600)).value == value

    queue.put("claimed")
    hold(b"claimed")
    retry("retried and claimed", 1)
    hold(b"retried and claimed")
    retry("retried", 1800)
    queue.put("delayed", delay=3600)
    queue.put("failed")
    with suppress(ZeroDivisionError), queue.claim():
        1 / 0
    queue.put("due", delay=1)
    queue.put("waiting 1")
    queue.put("waiting 2")
    while queue.qsize() < 4:
        time.sleep(0.1)
    os._exit(0)  # the claims stay
"""
_ITEMS = {
    "failed": (1, 0),
    "due": (0, 0),
    "waiting 1": (0, 0),
    "waiting 2": (0, 0),
    "claimed": (1, 600),
    "retried and claimed": (2, 600),
    "retried": (1, 1800),
    "delayed": (0, 3600),
}
"""Each value's deliveries so far, and the TTL of the lease that withholds it."""


def queue(release, folder):
    """Return the items, and the pairs and granted TTLs as the gateway reports them."""
    (server,) = release.members(folder)
    with running(server):
        subprocess.run([sys.executable, "-c", _PROGRAM, server.client_url], cwd=release.tree, check=True)
        pairs = call(server, "/v3/kv/range", ALL_KEYS)["kvs"]
        leases = {pair["lease"] for pair in pairs if "lease" in pair}
        ttls = {lease: call(server, "/v3/lease/timetolive", {"ID": lease})["grantedTTL"] for lease in sorted(leases)}
    return {"name": "app/jobs", "items": _ITEMS, "pairs": pairs, "ttls": ttls}


WRITERS = {"queue": queue}
