"""A table is truncated under a running member, so that reading it raises SIGBUS."""

import contextlib
import json
from pathlib import Path

import pytest

from tests.harness.servers import Server, lone_member
from tests.process.client import b64, call, put

pytestmark = pytest.mark.process

EXIT_SECONDS_MAX = 60.0
KEYS = 40


@pytest.fixture
def server(tmp_path: Path) -> Server:
    return lone_member("trioetcd", tmp_path)


def cut_table(server: Server) -> str:
    """Write keys to one table, truncate it while the member runs, and return its name."""
    for number in range(KEYS):
        put(server, f"key{number}", f"{number}" * 50_000)
    server.stop()  # recent writes are read from memory
    server.spawn()
    server.wait_ready()
    # This also flushes the writes of the start. A later flush would read the table before the test does.
    call(server, "/v3/maintenance/defragment", {}, seconds_max=30)
    table = max(server.data_dir.glob("member/db/*.ldb"), key=lambda file: file.stat().st_size)
    with table.open("r+b") as file:
        file.truncate(4096)
    return table.name


def read_until_it_ends(server: Server) -> int:
    """Read every key, and return the member's exit code."""
    assert server.process is not None
    with contextlib.suppress(OSError):
        for number in range(KEYS):
            call(server, "/v3/kv/range", {"key": b64(f"key{number}")})
    return server.process.wait(EXIT_SECONDS_MAX)


def test_a_truncated_sstable_is_reported_at_exit_and_at_the_next_start(server: Server) -> None:
    try:
        server.spawn()
        server.wait_ready()
        table = cut_table(server)
        assert read_until_it_ends(server) == 1
        told = json.loads(server.log_path.read_text().splitlines()[-1])
        assert "SIGBUS" in told["msg"]
        assert f"its table {table} has 4096 bytes, expected" in told["reason"]
        assert "trioetcd member replace" in told["reason"]
        assert server.run_until_exit() == 1
        assert table in server.exit_message()
    finally:
        server.stop()


def test_hash_kv_detects_a_truncated_sstable_without_triggering_sigbus(server: Server) -> None:
    try:
        server.spawn()
        server.wait_ready()
        table = cut_table(server)
        with contextlib.suppress(OSError):
            call(server, "/v3/maintenance/hashkv", {})
        assert server.process is not None
        assert server.process.wait(EXIT_SECONDS_MAX) == 1
        assert "SIGBUS" not in server.log_tail()
        assert f"its table {table} has 4096 bytes" in server.log_tail()
    finally:
        server.stop()
