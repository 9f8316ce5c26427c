"""A real member whose fsync calls do not return."""

from contextlib import closing

import pytest

from tests.harness.calls import call, status, wait_for, wait_leader
from tests.harness.servers import ServerError, cluster_of, http_connection, running
from tests.harness.tiers import require
from tests.process.stalls import stalled

pytestmark = pytest.mark.process

KEY = {"key": "aw=="}


def test_a_leader_with_a_stalled_disk_steps_down_and_still_serves_serializable_reads(tmp_path):
    strace = require("strace")
    servers = cluster_of("trioetcd", tmp_path, count=3)
    with running(*servers):
        old = wait_leader(servers)
        others = [server for server in servers if server is not old]
        lease = {"ID": call(old, "/v3/lease/grant", {"TTL": 60})["ID"]}
        call(old, "/v3/kv/put", KEY)
        with stalled(old, strace):
            with pytest.raises(ServerError, match="timed out"):
                call(old, "/v3/kv/put", KEY, seconds_max=20)
            revision = call(wait_leader(others), "/v3/kv/put", KEY)["header"]["revision"]
            assert status(old)["header"]["revision"] == "2"
            assert call(old, "/v3/kv/range", KEY | {"serializable": True})["count"] == "1"
            assert call(old, "/v3/lease/keepalive", lease)["result"]["TTL"] == "60"
            with closing(http_connection(old.address, tls=None, seconds_max=5)) as connection:
                connection.request("GET", "/metrics")
                assert b"etcd_server_is_leader 0" in connection.getresponse().read()
        wait_for(
            lambda: status(old)["header"]["revision"] == revision or None, "the member to catch up", seconds_max=20
        )
