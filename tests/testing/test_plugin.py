"""The faults of the pytest fixtures, and what the plugin reports."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import etcd3gw
import grpc
import pytest
import trio

from tests.harness.servers import free_ports
from trioetcd.api import messages as m
from trioetcd.client import Compacted, EtcdError, Tls, Unavailable, put_op
from trioetcd.client.blocking import connect
from trioetcd.config import ConfigError
from trioetcd.node.calls import CallContext
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.simulation import simulate
from trioetcd.testing.virtual import VirtualEtcd


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_a_killed_paused_or_partitioned_leader_is_replaced_and_can_rejoin(fault: str) -> None:
    with MemoryServer(3) as etcd:
        old = etcd.leader()
        getattr(etcd, fault)(old)
        assert etcd.leader() != old
        with etcd.connect(etcd.leader()) as client:
            client.put("k", "v")
        {"kill": etcd.start, "pause": etcd.resume, "partition": lambda _: etcd.heal()}[fault](old)
        with etcd.connect(old) as client:
            assert client.get_value("k") == b"v"


@pytest.mark.parametrize("size", [1, 3])
def test_advancing_the_clock_expires_exactly_the_leases_that_are_due(size: int) -> None:
    """A new leader would extend the leases, and a busy machine can exceed the default election timeout."""
    with MemoryServer(size, heartbeat_interval=100, election_timeout=2000) as etcd, etcd.connect() as client:
        for ttl in (60, 120, 86_400):
            client.put(str(ttl), lease=client.lease_grant(ttl))
        for seconds, left in ((30, 3), (30, 2), (60, 1), (86_400, 0)):
            etcd.advance(seconds)
            client.put("written", "immediately")
            assert client.get("0", range_end="9").count == left


@pytest.mark.parametrize("seed", range(4))
def test_a_follower_forwards_writes_immediately_after_the_clock_jumps(seed: int) -> None:
    async def main() -> None:
        async with VirtualEtcd(3, seed=seed).running() as etcd:
            follower = etcd.member((await etcd.leader() + 1) % 3)
            for steps in range(8):
                await etcd.advance(30, jump=trio.lowlevel.current_clock().jump)
                for _ in range(steps):
                    await trio.lowlevel.checkpoint()
                with trio.fail_after(0.5):  # less than an election timeout
                    await follower.services.kv.put(m.PutRequest(key=b"k"), CallContext())
                await trio.sleep(0.3)  # the streams reconnect

    simulate(main, seed=seed)


def test_compact_discards_history() -> None:
    with MemoryServer(auth=True) as etcd, etcd.connect() as client:
        client.put("k", "1")
        client.put("k", "2")
        assert etcd.compact() == etcd.compact() == 3
        with pytest.raises(Compacted):
            client.get("k", revision=2)
        with etcd.connect(credentials=None) as anonymous, pytest.raises(EtcdError, match="user name is empty"):
            anonymous.get("k")


def test_auto_compaction_follows_a_clock_that_advances_in_steps_of_six_minutes() -> None:
    with MemoryServer(auto_compaction_retention="1h") as etcd, etcd.connect() as client:
        client.put("k", "1")
        client.put("k", "2")
        for _ in range(20):
            etcd.advance(360)
        with pytest.raises(Compacted):
            client.get("k", revision=2)


def test_mutual_tls_works_with_etcd3gw_and_grpcio() -> None:
    with MemoryServer(tls="mutual") as etcd:
        tls = etcd.tls
        gateway = etcd3gw.client(
            etcd.host,
            etcd.port,
            protocol="https",
            ca_cert=tls.ca,
            cert_key=tls.key,
            cert_cert=tls.cert,
            api_path="/v3/",
        )
        with gateway.session:
            gateway.session.trust_env = False  # REQUESTS_CA_BUNDLE would override ca_cert
            assert gateway.members()[0]["clientURLs"] == etcd.endpoints
        files = grpc.ssl_channel_credentials(*(Path(path).read_bytes() for path in (tls.ca, tls.key, tls.cert)))
        with grpc.secure_channel(f"{etcd.host}:{etcd.port}", files) as channel:
            assert channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=30)
        with etcd.connect(tls=Tls(ca=tls.ca), retry_seconds=0) as client, pytest.raises(Unavailable):
            client.get("k")
    assert not Path(tls.key).exists()


def test_the_slow_disk_fault_delays_each_put_by_the_configured_time() -> None:
    async def main() -> None:
        async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
            for seconds in (0.3, 0.005, 0):
                await trio.sleep(5)
                await etcd.slow_disk(0, seconds)
                started_at = trio.current_time()
                await client.put("k", "v")
                assert trio.current_time() - started_at == pytest.approx(seconds, abs=0.002)

    simulate(main)


def test_a_member_listens_on_the_requested_port() -> None:
    port = next(second for first, second in iter(lambda: free_ports(2), None) if first == second - 1)
    for _ in range(2):  # the next test can reuse the port immediately
        with MemoryServer(port=port) as etcd, connect([f"http://127.0.0.1:{port}"]) as client:
            assert etcd.port == port
            assert client.put_if_absent("k", "v")
            with pytest.raises(OSError, match=str(port)):
                MemoryServer(2, port=port - 1)


def test_fixtures_accept_the_same_settings_as_an_embedded_server() -> None:
    settings = {"max_txn_ops": "1", "auto_compaction_retention": "1h", "heartbeat_interval_ms": 10}

    async def main() -> None:
        async with VirtualEtcd(1, **settings).running() as etcd:
            config = etcd.member(0).config
            assert (config.max_txn_ops, config.heartbeat_interval_ms) == (1, 10)
            assert config.auto_compaction is not None

    simulate(main)
    with MemoryServer(**settings) as etcd, etcd.connect() as client, pytest.raises(EtcdError, match="too many op"):
        client.txn(success=[put_op("a", ""), put_op("b", "")])


@pytest.mark.parametrize(
    ("settings", "error", "message"),
    [
        ({"snapshot_cont": 5}, TypeError, "did you mean 'snapshot_count'"),
        ({"auto_compaction_retention": "often"}, ConfigError, "auto-compaction-retention"),
        ({"listen_client_urls": "http://127.0.0.1:2379"}, ConfigError, "pass port="),
        ({"port": 65_536}, ValueError, "from 0 to 65535"),
    ],
)
def test_invalid_settings_raise_a_descriptive_error(
    settings: dict[str, Any], error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        MemoryServer(**settings)


def test_misuse_of_the_fixture_raises_a_clear_error() -> None:
    with pytest.raises(ValueError, match="at least one member"):
        MemoryServer(0)
    with MemoryServer() as etcd:
        with pytest.raises(IndexError, match="from 0 to 0, not 1"):
            etcd.kill(1)
        with pytest.raises(ValueError, match="non-negative"):
            etcd.advance(-1)
        etcd.kill(0)
        with pytest.raises(AssertionError, match="without a quorum: m0 is down"):
            etcd.leader()


PROJECT = """
import sys
import pytest, trio

def test_the_plugin_imports_no_server():
    assert not {"trioetcd.api", "trioetcd.client", "trioetcd.node"} & set(sys.modules)

def test_fails(etcd):
    assert "pytest" not in repr(sys.modules["trioetcd.nursery_server"].__loader__)
    assert "ready to serve" in etcd.logs()
    etcd.kill(0)
    assert False

@pytest.mark.etcd_seeds(3)
async def test_seeded(virtual_etcd, etcd_seed):
    await virtual_etcd.kill(await virtual_etcd.leader())
    await virtual_etcd.leader()
    assert etcd_seed != 1

@pytest.mark.etcd(size=1, virtual_timeout=5)
async def test_hangs(virtual_etcd):
    async with virtual_etcd.connect() as client, client.lock("l"), trio.open_nursery() as nursery:
        nursery.start_soon(consume, client, "child")
        await consume(client, "parent")

async def consume(client, name):
    await client.queue(name).get()

async def test_skips(virtual_etcd):
    pytest.skip()

def test_not_async(virtual_etcd):
    pass
"""


@pytest.mark.process
def test_a_failing_test_reports_member_logs_and_a_seed_to_reproduce_the_failure(tmp_path: Path) -> None:
    (tmp_path / "test_app.py").write_text(PROJECT)

    def run(*arguments: str) -> str:
        command = [sys.executable, "-m", "pytest", "--strict-markers", "-p", "trioetcd.testing.fixtures", *arguments]
        environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        ).stdout

    def seeded_log(output: str) -> str:
        return output.split("test_seeded[seed1] _")[1].split("etcd member logs")[1].split("etcd seed", maxsplit=1)[0]

    assert "1 passed" in run("-k", "imports_no_server")
    options = "--etcd-logs", "--etcd-start=2030-01-01T00:00Z"
    first = run(*options, "-k", "not imports_no_server")
    assert "3 failed, 2 passed, 1 skipped, 1 deselected, 1 error" in first
    assert "test: kill  member=m0" in first.split("- etcd member logs")[1].split("test_seeded")[0]
    assert "pytest 'test_app.py::test_seeded[seed1]' --etcd-seed=1 " in first
    assert "still running after 5 virtual seconds" in first
    waits = first.split("still running after")[1].split("- etcd ")[0]
    assert 'in test_hangs\n    await consume(client, "parent")' in waits
    assert waits.count("in consume\n    await client.queue(name).get()") == 2
    assert waits.count('File "') == 3
    assert "ready to serve client requests" not in first
    assert "must be an argument of an `async def` test" in first
    assert "ExceptionGroup" not in first
    again = run(*options, "--etcd-seed=1", "-k", "seeded", "-p", "pytest_trio.plugin", "-o", "trio_mode=true")
    assert "1 failed, 5 deselected" in again
    assert "leader" in seeded_log(again)
    assert seeded_log(again) == seeded_log(first)


FAILED_START = """
import pytest
from trioetcd.testing.cluster import MemoryCluster

del MemoryCluster.wait_leader

def test_real(etcd):
    pass

@pytest.mark.etcd(size=1)
async def test_virtual(virtual_etcd):
    pass
"""


@pytest.mark.process
def test_a_failed_start_reports_its_log(tmp_path: Path) -> None:
    (tmp_path / "test_app.py").write_text(FAILED_START)
    command = [sys.executable, "-m", "pytest", "--tb=short", "-p", "trioetcd.testing.fixtures"]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False).stdout
    assert [" m0" in section.splitlines()[1] for section in output.split("member logs")[1:]] == [True, True], output


MISUSED = """
import pytest, trio

def test_sync({fixture}):
    pass

@pytest.mark.etcd(size=1, tls=True)
{keyword}def test_tls({fixture}):
    pass

@pytest.mark.etcd({size})
def test_marker(etcd):
    pass

@pytest.mark.etcd(size=1, virtual_timeout={seconds})
async def test_slow(virtual_etcd):
    await trio.sleep(10)
"""


@pytest.mark.process
def test_misused_fixtures_work_after_the_suggested_change(tmp_path: Path) -> None:
    wrong = MISUSED.format(fixture="virtual_etcd", keyword="async ", size="1", seconds=5)
    (tmp_path / "test_wrong.py").write_text(wrong)
    (tmp_path / "test_right.py").write_text(
        MISUSED.format(fixture="etcd_cluster", keyword="", size="size=1", seconds=20)
    )
    command = [sys.executable, "-m", "pytest", "-rA", "-p", "trioetcd.testing.fixtures"]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    output = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False).stdout
    for advice in ("otherwise use etcd_cluster", "use etcd_cluster for tls=", "such as size=5", "virtual_timeout=..."):
        assert advice in output
    assert (output.count("PASSED test_wrong"), output.count("PASSED test_right")) == (0, 4)
