"""A rolling upgrade under load, with members of an earlier release and this one in the same cluster."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from tests.harness.releases import RELEASES, earlier_command, extract_earlier_version, releases_since
from tests.harness.servers import Server, cluster_of, running, trioetcd_command
from tests.harness.wire import Connection
from tests.process.client import call, everything, put
from tests.process.progress import (
    ENTRIES_BEHIND,
    SNAPSHOT_FLAGS,
    check_everything_is_there,
    load,
    progress,
    raft_index,
    wait_until,
)
from tests.process.upgrading import let_lead, restart_as, start_as

pytestmark = pytest.mark.process


@pytest.fixture(params=RELEASES)
def earlier(request: pytest.FixtureRequest, tmp_path: Path) -> list[str]:
    """Return the command that starts a member of an earlier release."""
    return earlier_command(extract_earlier_version(tmp_path / "earlier", request.param))


def applied_snapshots(server: Server) -> int:
    """Count the snapshots that a member has received and installed."""
    return server.log_path.read_text().count('"applied snapshot"')


def compacted_index(server: Server) -> int:
    return max(map(int, re.findall(r'"compact.index": ?(\d+)', server.log_path.read_text())), default=0)


def restart_from_a_snapshot(server: Server, command: list[str], others: list[Server]) -> None:
    """On a busy host, the others may compact their logs late, and a running member may need snapshots too."""
    server.stop()
    snapshots, missed = applied_snapshots(server), raft_index(others) + ENTRIES_BEHIND
    wait_until("the others to compact their logs", lambda: min(map(compacted_index, others)) >= missed)
    start_as(server, command)
    wait_until(f"{server.name} to apply a snapshot", lambda: applied_snapshots(server) > snapshots)


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_a_cluster_is_upgraded_member_by_member(tmp_path: Path, earlier: list[str]) -> None:
    """Each version acts as leader and sends a snapshot to the other. One member is temporarily rolled back."""
    servers = cluster_of("trioetcd", tmp_path, count=3, extra=SNAPSHOT_FLAGS)
    for server in servers:
        server.use_program(earlier)
    first, second, third = servers
    with running(*servers):
        with load(servers) as (writers, watchers):
            progress(writers, 20)
            for server, version, leader in ((first, trioetcd_command(), third), (second, earlier, first)):
                let_lead(leader, servers)
                restart_from_a_snapshot(server, version, [one for one in servers if one is not server])
                progress(writers, 20)
            restart_as(first, earlier)
            progress(writers, 20)
            for server in servers:
                restart_as(server, trioetcd_command())
                progress(writers, 20)
        check_everything_is_there(servers, writers, watchers)


@pytest.mark.slow
@pytest.mark.parametrize("earlier", ["0.1.0", "0.6.0"], indirect=True)
def test_an_earlier_follower_receives_entries_from_segments_that_its_release_wrote(
    tmp_path: Path, earlier: list[str]
) -> None:
    flags = ("--snapshot-count=10", "--experimental-snapshot-catchup-entries=2", "--log-level=info")
    behind, *others = servers = cluster_of("trioetcd", tmp_path, count=3, extra=flags)
    for server in servers:
        server.use_program(earlier)
    with running(*servers):
        for number in range(4):
            put(behind, f"ballast{number}", 500_000 * "x")
        assert behind.stop() == 0
        for number in range(60):
            put(others[0], f"missed{number}", 10_000 * "x")
        for server in others:
            assert server.stop() == 0
        for server in others:
            server.use_program(trioetcd_command())
            server.spawn()
        for server in others:
            server.wait_ready()
        start_as(behind, earlier)
        assert everything(behind) == everything(others[0])
        assert len(everything(behind)[1]) == 64
    assert not applied_snapshots(behind)
    assert any("sending entries from the WAL" in server.log_path.read_text() for server in others)


def wait_for_stream_from_peer(server: Server) -> None:
    """Wait until a member of a pair has opened a stream from its peer, whose handshake reports the peer's release.

    The peer can be ready before that, because it sends its messages as separate requests in the meantime.
    """

    def is_open() -> bool:
        with Connection(server.address) as connection:
            metrics = connection.request("GET", "/metrics").body.decode()
        return bool(re.search(r"^etcd_network_active_peers\{.*\} 1", metrics, re.MULTILINE))

    wait_until(f"{server.name} to connect to its peer", is_open)


def call_v2(server: Server, method: str, target: str) -> tuple[int, str]:
    """Send a request for a v2 key, and return the response's status and body."""
    with Connection(server.address) as connection:
        answer = connection.request(method, f"/v2/keys/{target}")
    return answer.status, answer.body.decode()


def put_v2(server: Server) -> tuple[int, str]:
    return call_v2(server, "PUT", "a?value=1")


@pytest.mark.parametrize("earlier", ["0.1.0"], indirect=True)
@pytest.mark.slow
def test_v2_writes_are_rejected_until_every_member_is_upgraded(tmp_path: Path, earlier: list[str]) -> None:
    """The earlier version would exit on a v2 entry, so v2 writes are rejected until the upgrade is complete."""
    first, second = servers = cluster_of("trioetcd", tmp_path, count=2, extra=("--enable-v2",))
    second.use_program(earlier)
    with running(*servers):
        status, refusal = put_v2(first)
        assert status == 500
        assert "member m2 (" in refusal
        assert "runs an earlier version that does not support this request: upgrade it first" in refusal
        assert call(second, "/v3/kv/range", {"key": "YQ=="})
        restart_as(second, trioetcd_command())
        status, answer = put_v2(first)
        assert status == 201, answer
        status, answer = put_v2(second)
        assert status == 200, answer


@pytest.mark.parametrize("earlier", ["1.0.0"], indirect=True)
@pytest.mark.slow
def test_a_v2_directory_is_renewed_only_while_no_member_is_of_an_earlier_release(
    tmp_path: Path, earlier: list[str]
) -> None:
    """1.0.0 refuses the renewal when it applies it, so a newer member that accepted it would diverge."""
    first, second = servers = cluster_of("trioetcd", tmp_path, count=2, extra=("--enable-v2",))
    refusal = '{"errorCode":300,"message":"Raft Internal Error","cause":"nodePath /1/d : Not a file ()","index":0}\n'

    def renew_at_each(ttl: int) -> list[tuple[int, str]]:
        forms = ("refresh=true", "dir=true")
        return [call_v2(one, "PUT", f"d?ttl={ttl}&prevExist=true&{form}") for one in servers for form in forms]

    def common_state() -> dict[str, Any]:
        """Return the directory, after a write has shown that both members have the same index."""
        assert call_v2(first, "POST", "d?value=1")[0] == 201
        bodies = [call_v2(one, "GET", "d?quorum=true&sorted=true")[1] for one in servers]
        nodes = [{**json.loads(body)["node"], "ttl": None} for body in bodies]
        assert nodes[0] == nodes[1]
        assert len({call(one, "/v3/maintenance/hash", {})["hash"] for one in servers}) == 1
        return nodes[0]

    def restart_second_as(command: list[str]) -> None:
        restart_as(second, command)
        wait_for_stream_from_peer(first)

    second.use_program(earlier)
    with running(*servers):
        wait_for_stream_from_peer(first)
        created = json.loads(call_v2(second, "PUT", "d?dir=true&ttl=1000")[1])["node"]["expiration"]
        assert renew_at_each(2000) == [(500, refusal)] * 4
        assert common_state()["expiration"] == created

        restart_second_as(trioetcd_command())
        assert common_state()["expiration"] == created, "refused entries must stay refused when they are replayed"
        assert [status for status, _ in renew_at_each(3000)] == [200] * 4
        renewed = common_state()["expiration"]
        assert renewed > created

        restart_second_as(earlier)
        assert renew_at_each(4000) == [(500, refusal)] * 4
        assert common_state()["expiration"] == renewed


@pytest.mark.parametrize("earlier", releases_since("1.1.0"), indirect=True)
@pytest.mark.slow
def test_a_renewed_v2_directory_survives_an_upgrade(tmp_path: Path, earlier: list[str]) -> None:
    (server,) = cluster_of("trioetcd", tmp_path, count=1, extra=("--enable-v2",))

    def directory() -> dict[str, Any]:
        return {**json.loads(call_v2(server, "GET", "d?quorum=true")[1])["node"], "ttl": None}

    server.use_program(earlier)
    with running(server):
        assert call_v2(server, "PUT", "d?dir=true&ttl=1000")[0] == call_v2(server, "PUT", "d/a?value=1")[0] == 201
        created = directory()
        assert call_v2(server, "PUT", "d?ttl=2000&prevExist=true&refresh=true")[0] == 200
        renewed = directory()
        assert renewed["expiration"] > created["expiration"]
        server.kill()
        start_as(server, trioetcd_command())
        assert directory() == renewed
        assert call_v2(server, "PUT", "d?ttl=3000&prevExist=true&dir=true")[0] == 200
        assert directory()["expiration"] > renewed["expiration"]
