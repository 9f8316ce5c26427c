"""Data directories move between this release and earlier ones, which compressed them and charged their file size."""

from __future__ import annotations

import base64
from pathlib import Path

import pytest

from tests.harness.calls import call, status
from tests.harness.releases import RELEASES, earlier_command, extract_earlier_version
from tests.harness.servers import Server, lone_member, running, trioetcd_command
from tests.process.test_upgrade import restart_as

pytestmark = pytest.mark.process

QUOTA_BYTES = 2_000_000


def put(server: Server, number: int) -> None:
    key, value = (base64.b64encode(data).decode() for data in (b"%d" % number, bytes(100_000)))
    call(server, "/v3/kv/put", {"key": key, "value": value})


def compact(server: Server) -> None:
    call(server, "/v3/kv/compaction", {"revision": status(server)["header"]["revision"], "physical": True})


def read_all(server: Server) -> object:
    return call(server, "/v3/kv/range", {"key": "AA==", "range_end": "AA=="})["kvs"]


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_data_that_only_fitted_compressed_survives_an_upgrade_and_a_rollback(tmp_path: Path, release: str) -> None:
    earlier = earlier_command(extract_earlier_version(tmp_path / "earlier", release))
    server = lone_member("trioetcd", tmp_path, extra=[f"--quota-backend-bytes={QUOTA_BYTES}"])
    server.use_program(earlier)
    with running(server):
        for number in range(40):
            put(server, number)
            if number % 10 == 9:
                call(server, "/v3/maintenance/defragment", {})
        for _ in range(2):  # The second start finds the tables decompressed.
            expected = read_all(server)
            restart_as(server, trioetcd_command())
            assert read_all(server) == expected
            call(server, "/v3/maintenance/defragment", {})
            put(server, 0)
        assert int(status(server)["dbSizeInUse"]) > 2 * QUOTA_BYTES
        assert "errors" not in status(server)

        call(server, "/v3/kv/deleterange", {"key": "MQ=="})
        put(server, 0)
        compact(server)  # leaves obsolete records in the database
        put(server, 0)
        expected, hashed = read_all(server), call(server, "/v3/maintenance/hashkv", {})["hash"]
        restart_as(server, earlier)
        assert read_all(server) == expected
        assert call(server, "/v3/maintenance/hashkv", {})["hash"] == hashed
        compact(server)
        call(server, "/v3/maintenance/defragment", {})
        put(server, 0)
