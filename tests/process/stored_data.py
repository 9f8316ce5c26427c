"""Steps that write and read the data of the upgrade tests, on a real member of any release."""

import json
import shutil
import sys
from contextlib import closing
from itertools import cycle, islice
from pathlib import Path
from typing import Any

from tests.harness.calls import call, status
from tests.harness.servers import Server, running
from tests.harness.wire import BodyStream, Connection
from tests.process.client import ALL_KEYS, b64, put
from tests.process.operating import run


def put_large(server: Server, number: int) -> None:
    put(server, str(number), "\0" * 100_000)


def read_all(server: Server) -> Any:
    return call(server, "/v3/kv/range", ALL_KEYS)["kvs"]


def compact(server: Server) -> None:
    request = {"revision": status(server)["header"]["revision"], "physical": True}
    call(server, "/v3/kv/compaction", request, seconds_max=60)


def defragment(server: Server) -> None:
    call(server, "/v3/maintenance/defragment", {}, seconds_max=60)


def compact_deleted_keys_during_a_backup(server: Server) -> None:
    """With these sizes, most tables that 0.3.0 writes end between a deletion marker and its old value."""
    values = cycle([b64("v" * size) for size in (5000, 3999, *[4010] * 48)])
    puts = ({"request_put": {"key": b64(f"k{number:06}"), "value": next(values)}} for number in range(25_000))
    with running(server):
        while some := list(islice(puts, 100)):
            call(server, "/v3/kv/txn", {"success": some}, seconds_max=60)
        call(server, "/v3/kv/deleterange", ALL_KEYS, seconds_max=60)
        put_large(server, 0)
        with closing(BodyStream(server.address, "/v3/maintenance/snapshot", [b"{}"])) as download:
            download.take(seconds=60)
            compact(server)
            defragment(server)
        assert server.stop() == 0, server.log_tail()


def save_and_delete(member: Server) -> Path:
    """Return a snapshot that has the key `k`. The member then deletes the key, and loses its data directory."""
    snapshot = member.directory / "backup.snap"
    with running(member):
        put(member, "k", "v")
        run("snapshot", "save", snapshot, f"--endpoints={member.client_url}")
        call(member, "/v3/kv/deleterange", {"key": b64("k")})
    shutil.rmtree(member.data_dir)
    return snapshot


def call_v2(server: Server, method: str, target: str) -> tuple[int, str]:
    """Send a request for a v2 key, and return the response's status and body."""
    with Connection(server.address) as connection:
        answer = connection.request(method, f"/v2/keys/{target}")
    return answer.status, answer.body.decode()


def v2_directory(server: Server) -> dict[str, Any]:
    return {**json.loads(call_v2(server, "GET", "d?quorum=true")[1])["node"], "ttl": None}


def embedding(statement: str, *, now: float) -> list[str]:
    """Return a command that embeds the release in its working directory, with the data directory as an argument."""
    program = (
        f"import sys, time; time.time = lambda: {now}\n"
        "from trioetcd.embed.blocking import embed\n"
        f"with embed(sys.argv[1]) as client: {statement}"
    )
    return [sys.executable, "-c", program]
