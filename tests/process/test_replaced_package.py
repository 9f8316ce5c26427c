"""A running member does not read its package again, so an upgrade may replace that before the restart."""

import shutil
import time
from contextlib import closing
from pathlib import Path

import pytest

from tests.harness.releases import earlier_command
from tests.harness.servers import REPOSITORY, START_SECONDS_MAX, http_connection, lone_member, running
from tests.process.client import b64, call
from trioetcd.client import blocking

pytestmark = pytest.mark.process


def test_a_member_serves_its_rare_requests_after_its_package_is_gone(tmp_path: Path) -> None:
    package = shutil.copytree(REPOSITORY / "trioetcd", tmp_path / "tree/trioetcd")
    member = lone_member("trioetcd", tmp_path, extra=["--log-level=debug"])
    member.use_program(earlier_command(package.parent))
    with running(member), blocking.connect([member.client_url]) as client:
        deadline = time.monotonic() + START_SECONDS_MAX
        while "loaded the remaining modules" not in member.log_path.read_text() and time.monotonic() < deadline:
            time.sleep(0.1)
        shutil.rmtree(package)
        with client.snapshot() as pieces:
            assert b"".join(pieces)
        with closing(http_connection(member.http_address, tls=None, seconds_max=START_SECONDS_MAX)) as connection:
            connection.request("GET", "/metrics")
            assert b"etcd_server_has_leader" in connection.getresponse().read()
        puts = [{"requestPut": {"key": b64(f"{number}"), "value": b64("v" * 5000)}} for number in range(100)]
        assert call(member, "/v3/kv/txn", {"success": puts})["succeeded"]
        assert call(member, "/v3/maintenance/hashkv", {})["hash"]
