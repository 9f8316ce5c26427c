"""The metrics and log lines that dashboards and scripts written for etcd 3.7 depend on."""

import json
import re
from contextlib import closing, suppress
from pathlib import Path
from urllib.request import urlopen

import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families
from trio.testing import MockClock

from tests.harness.calls import call, wait_for
from tests.harness.certificates import Certificates
from tests.harness.servers import Server, ServerError, cluster_of, http_connection, lone_member, running
from tests.metrics.exceptions import AFTER_UNUSUAL_REQUESTS, DURING_A_SNAPSHOT
from tests.process.client import b64, everything, put
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.config import LogConfig
from trioetcd.log import make_logger, open_sink
from trioetcd.net.http11 import ClientConnection
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

OMITTED = {
    "etcd_server_go_version",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_debugging_snap_save_marshalling_duration_seconds",
    *(f"etcd_debugging_disk_backend_commit_{phase}_duration_seconds" for phase in ("rebalance", "spill", "write")),
}


def scrape(*members: MemoryMember) -> str:
    return "".join(member.view.metrics_text().decode() for member in members)


def total(text: str, name: str, /, **labels: str) -> float:
    samples = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", text, re.MULTILINE)
    return sum(float(value) for found, value in samples if all(f'{k}="{v}"' in found for k, v in labels.items()))


def shapes(text: str) -> dict[str, tuple[str, set[str], set[float]]]:
    """The type, label names and bucket bounds of each etcd family."""
    return {
        family.name: (
            family.type,
            {label for sample in family.samples for label in sample.labels},
            {float(sample.labels["le"]) for sample in family.samples if "le" in sample.labels},
        )
        for family in text_string_to_metric_families(text)
        if family.name.startswith("etcd_") and not family.name.startswith("etcd_grpc_proxy")
    }


@pytest.mark.process
def test_names_types_labels_and_buckets_match_etcd(tmp_path: Path) -> None:
    found = []
    for kind in ("newest-etcd", "trioetcd"):
        first, second = cluster_of(kind, tmp_path / kind, count=2)
        with running(first, second):
            put(first, "a", "1")
            everything(first)
            urlopen(f"{first.client_url}/readyz").close()
            with urlopen(f"{first.client_url}/metrics") as response:
                found.append(shapes(response.read().decode()))
            first.kill()
            second.kill()
    theirs, ours = found
    assert theirs.keys() - ours.keys() == OMITTED
    assert {name: (shape, ours[name]) for name, shape in theirs.items() if ours.get(name, shape) != shape} == {}


def request(server: Server, method: str, path: str, body: object = None) -> str:
    """Return the body of the response, whatever its status."""
    with closing(http_connection(server.http_address, tls=server.tls, seconds_max=30)) as connection:
        connection.request(method, path, None if body is None else json.dumps(body))
        return connection.getresponse().read().decode()


def types_of(*servers: Server) -> set[tuple[str, str]]:
    text = "".join(request(server, "GET", "/metrics") for server in servers)
    return set(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE))


def use_labeled_families(server: Server) -> None:
    """etcd exports a labeled family only after its first use."""
    call(server, "/v3/kv/put", {"key": b64("a")}, seconds_max=30)
    call(server, "/v3/kv/range", {"key": b64("a")}, seconds_max=30)
    request(server, "GET", "/livez")
    request(server, "GET", "/v2/keys/missing")
    request(server, "DELETE", "/v2/keys/missing")
    request(server, "POST", "/v3/cluster/member/promote", {"ID": 1})
    request(server, "POST", "/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": 10, "alarm": "NOSPACE"})


@pytest.mark.process
def test_real_etcd_exports_each_of_our_metric_families_with_the_same_type(tmp_path: Path) -> None:
    ours, old = (lone_member(kind, tmp_path / kind, extra=["--enable-v2"]) for kind in ("trioetcd", "etcd"))
    with running(ours, old):
        use_labeled_families(ours)
        use_labeled_families(old)
        unverified = {family for family in types_of(ours) - types_of(old) if not family[0].startswith("trioetcd_")}

    flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1", "--max-request-bytes=1024"]
    *founders, late = members = cluster_of("newest-etcd", tmp_path / "new", count=3, extra=flags)
    Certificates(tmp_path).secure(members)  # without TLS, etcd takes every broken stream for a cancellation
    with running(*founders):
        for _ in range(20):
            call(founders[0], "/v3/kv/put", {"key": b64("a")}, seconds_max=30)
        with running(late):  # needs a snapshot
            use_labeled_families(founders[0])

            def is_complete() -> bool | None:
                request(founders[0], "POST", "/v3/watch", {"create_request": {"key": b64("k" * 600_000)}})
                unverified.difference_update(types_of(*members))
                return not unverified or None

            with suppress(ServerError):  # the assertion names the families
                wait_for(is_complete, "etcd to export every family", seconds_max=20, every=0.2)
            for member in members:
                member.kill()
    assert unverified == set()


async def test_duration_histograms_count_each_request_once_by_type_and_success(autojump_clock: MockClock) -> None:
    async with MemoryCluster(1, disk_seconds=0.05) as cluster:
        await trio.sleep(5)  # until the entries of a new cluster are written
        for key in "abc":
            await cluster.client.put(key, "1")
        await cluster.client.get("a")
        for request in (m.PutRequest(key=b"a", lease=9), m.RangeRequest(key=b"a", revision=99)):
            with pytest.raises(EtcdError):
                await cluster.client.call(request)
        text = scrape(*cluster.members)
    for success, puts in (("true", 3), ("false", 1)):
        assert total(text, "etcd_server_request_duration_seconds_count", type="Put", success=success) == puts
        assert total(text, "etcd_server_apply_duration_seconds_count", op="Put", success=success) == puts
        assert total(text, "etcd_server_range_duration_seconds_count", success=success) == 1
    # The simulated stopwatch adds each sync to the virtual time that the put waited for it.
    assert total(text, "etcd_server_request_duration_seconds_sum", type="Put") == pytest.approx(4 * 2 * 0.05)


async def test_health_checks_alarms_v2_requests_and_failed_calls_update_their_metrics(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(1, enable_v2=True) as cluster, trio.open_nursery() as nursery:
        (member,) = cluster.members

        async def send(method: str, path: str, body: bytes = b"") -> None:
            async with await cluster.network.host("client").dial(member.client_url) as stream:
                await ClientConnection(stream, host="member").request(method, path, body=body)

        await send("GET", "/livez")
        await send("PUT", "/v2/keys/a?value=1&ttl=1")
        await send("GET", "/v2/keys/missing")
        await send("DELETE", "/v2/keys/missing")
        await send("POST", "/v3/watch", b"not JSON")
        await send("POST", "/v3/cluster/member/promote", b'{"ID": 1}')
        nursery.start_soon(send, "GET", "/v2/keys/b?wait=true")
        await trio.sleep(3)
        await send("POST", "/v3/maintenance/alarm", b'{"action": "ACTIVATE", "memberID": 10, "alarm": "NOSPACE"}')
        text = scrape(member)
        nursery.cancel_scope.cancel()
    values = {name: total(text, name, **labels) for name, labels in AFTER_UNUSUAL_REQUESTS.items()}
    assert values == dict.fromkeys(AFTER_UNUSUAL_REQUESTS, 1)


async def test_snapshot_in_progress_gauges_are_nonzero_only_during_a_snapshot_transfer(
    autojump_clock: MockClock,
) -> None:
    async with MemoryCluster(3, snapshot_count=5, snapshot_catchup_entries=2, disk_seconds=0.1) as cluster:
        leader = await cluster.wait_leader()
        follower = cluster.others(leader)[0]
        cluster.isolate(follower)
        await trio.sleep(30)  # until its streams have timed out
        for _ in range(30):
            await leader.client.put("a", "1")
        cluster.heal()
        unseen = set(DURING_A_SNAPSHOT)
        with trio.move_on_after(20):
            while unseen:
                text = scrape(leader, follower)
                unseen = {name for name in unseen if not total(text, name)}
                await trio.sleep(0.09)
        assert unseen == set()
        await trio.sleep(10)
        assert not any(total(scrape(leader, follower), name) for name in DURING_A_SNAPSHOT)


async def test_peer_connections_and_compactions_are_logged_with_the_same_messages_as_etcd(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    log = make_logger(LogConfig(format="json"), sink=open_sink([str(tmp_path / "log")]))
    async with MemoryCluster(2, log=log) as cluster:
        await cluster.client.put("a", "1")
        await cluster.client.compact(2, physical=True)
        ids = {f"{member.id:x}" for member in cluster.members}
    events = {event["msg"]: event for event in map(json.loads, (tmp_path / "log").read_text().splitlines())}
    established = events["established TCP streaming connection with remote peer"]
    assert {established["local-member-id"], established["remote-peer-id"]} == ids
    assert events["finished scheduled compaction"]["compact-revision"] == 2
