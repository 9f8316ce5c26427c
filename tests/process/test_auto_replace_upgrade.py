"""`--auto-replace` in a cluster with members of 0.5.0, which know nothing of it."""

from __future__ import annotations

import shutil
from contextlib import closing

import pytest

from tests.harness.calls import call, make_leader, status, wait_for
from tests.harness.releases import earlier_command, extract_earlier_version
from tests.harness.servers import cluster_of, http_connection, running, trioetcd_command
from tests.process.client import everything, put
from trioetcd.api import messages as m
from trioetcd.api.proto_codec import encode

pytestmark = [pytest.mark.process, pytest.mark.slow]

FLAG = "--auto-replace"
SNAPSHOT_FLAGS = ["--snapshot-count=5", "--experimental-snapshot-catchup-entries=2"]


def use_release(server, earlier=None):
    server.command = [one for one in server.command if one != FLAG] + ([] if earlier else [FLAG])
    server.use_program(earlier or trioetcd_command())


def restart_as(server, earlier=None):
    assert server.stop() == 0, server.log_tail()
    use_release(server, earlier)
    server.spawn()
    server.wait_ready()


def lose_directory(server):
    server.kill()
    shutil.rmtree(server.data_dir)


def wait_equal_voters(servers):
    """Wait until exactly these servers are the members, all vote, and their replicated state is equal."""

    def are_equal():
        rows = call(servers[0], "/v3/cluster/member/list", {}, seconds_max=30)["members"]
        if sorted((one.get("name", ""), "isLearner" in one) for one in rows) != [(one.name, False) for one in servers]:
            return None
        if any(status(one).get("isLearner") for one in servers):  # it has yet to apply its promotion
            return None
        return len({call(one, "/v3/maintenance/hash", {}, seconds_max=30)["hash"] for one in servers}) == 1 or None

    wait_for(are_equal, "voters with equal hashes", seconds_max=120, every=0.2)


def remove_former_self(server, header, through):
    """Send the request of a member that is killed right afterward."""
    headers = {
        "X-Etcd-Cluster-ID": f"{int(header['cluster_id']):x}",
        "X-PeerURLs": f"http://127.0.0.1:{server.peer_port}",
    }
    body = encode(m.MemberRemoveRequest(ID=int(header["member_id"])))

    def is_removed():
        with closing(http_connection(("127.0.0.1", through.peer_port), tls=None, seconds_max=30)) as connection:
            connection.request("POST", "/members/replace/remove", body, headers)
            with connection.getresponse() as response:
                return response.status == 200 or b"member not found" in response.read() or None

    wait_for(is_removed, "the removal", seconds_max=60, every=0.5)


def test_replacements_work_under_an_earlier_leader_and_survive_rollbacks(tmp_path):
    earlier = earlier_command(extract_earlier_version(tmp_path / "earlier", "0.5.0"))
    old, helper, lost = servers = cluster_of("trioetcd", tmp_path, count=3, extra=SNAPSHOT_FLAGS)
    for server in servers:
        use_release(server, earlier if server is old else None)
    with running(*servers):
        make_leader(old, servers)
        for number in range(20):  # the replacement gets a snapshot from the earlier release
            put(old, f"key {number}", "value")
        former = status(lost)["header"]["member_id"]
        lose_directory(lost)
        lost.spawn()
        lost.wait_ready(120)
        wait_equal_voters(servers)
        header = status(lost)["header"]
        assert header["member_id"] != former

        lose_directory(lost)
        remove_former_self(lost, header, helper)
        restart_as(helper, earlier)  # it has the record of an interrupted replacement
        put(helper, "rolled back", "value")
        wait_equal_voters([old, helper])
        restart_as(helper)
        lost.spawn()
        lost.wait_ready(120)
        wait_equal_voters(servers)

        for server in (helper, lost):
            restart_as(server, earlier)
        put(lost, "all rolled back", "value")
        wait_equal_voters(servers)
        assert len(everything(lost)[1]) == 22
