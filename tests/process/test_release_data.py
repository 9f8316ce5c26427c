"""The data directories and snapshots that each release wrote open whole, on real members."""

from __future__ import annotations

import pytest

from tests.harness.releases import PREVIOUS, RELEASES, earlier_command, extract_earlier_version
from tests.harness.servers import cluster_of, lone_member, running, trioetcd_command
from tests.process.client import ALL_KEYS, b64, call, put
from tests.process.operating import run, state_hash
from tests.process.progress import wait_until

pytestmark = [pytest.mark.process, pytest.mark.slow]

LEASE = {"ID": 7}


def fill(server):
    call(server, "/v3/lease/grant", {**LEASE, "TTL": 3600})
    call(server, "/v3/kv/put", {"key": b64("leased"), "value": b64("v"), "lease": LEASE["ID"]})
    call(server, "/v3/auth/role/add", {"name": "reader"})
    call(server, "/v3/auth/role/grant", {"name": "reader", "perm": {"key": b64("a"), "range_end": b64("b")}})
    call(server, "/v3/auth/user/add", {"name": "ada", "options": {"no_password": True}})
    call(server, "/v3/auth/user/grant", {"user": "ada", "role": "reader"})
    for number in range(40):
        put(server, f"key{number % 25}", str(number) * 1000)
    call(server, "/v3/kv/compaction", {"revision": 10})
    call(server, "/v3/kv/deleterange", {"key": b64("key1"), "range_end": b64("key2")})


def contents(server):
    """Return the current and past keys, the lease and the accounts."""
    lease = call(server, "/v3/lease/timetolive", {**LEASE, "keys": True})
    return (
        [call(server, "/v3/kv/range", {**ALL_KEYS, "revision": revision})["kvs"] for revision in (0, 10, 30)],
        (lease["grantedTTL"], lease["keys"]),
        call(server, "/v3/auth/user/get", {"name": "ada"})["roles"],
        call(server, "/v3/auth/role/get", {"role": "reader"})["perm"],
    )


@pytest.mark.long(when=lambda release, count: (release, count) not in {("0.1.0", 1), (PREVIOUS, 3)})
@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("release", RELEASES)
def test_killed_members_and_their_snapshot_keep_all_data_in_an_upgrade(tmp_path, release, count):
    earlier = earlier_command(extract_earlier_version(tmp_path / "earlier", release))
    servers, snapshot = cluster_of("trioetcd", tmp_path, count=count, extra=["--snapshot-count=20"]), tmp_path / "saved"
    for server in servers:
        server.use_program(earlier)
    with running(*servers):
        fill(servers[0])
        expected = contents(servers[0])
        run("snapshot", "save", snapshot, f"--endpoints={servers[0].client_url}")  # the member writes its content
        for server in servers:
            server.kill()
        for server in servers:
            server.use_program(trioetcd_command())
            server.spawn()
        for server in servers:
            server.wait_ready()
        assert [contents(server) for server in servers] == [expected] * count
        wait_until("equal hashes", lambda: len({state_hash(server) for server in servers}) == 1)

    restored = lone_member("trioetcd", tmp_path / "restored")
    flags = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
    run("utl", "snapshot", "restore", snapshot, *(one for one in restored.command if one.partition("=")[0] in flags))
    with running(restored):
        assert contents(restored) == expected
