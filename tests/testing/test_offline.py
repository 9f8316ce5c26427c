"""A test on virtual time cannot reach a real server. Here, listeners on loopback stand for those."""

import re
import socket
import threading
from contextlib import closing

import pytest

from tests.testing.projects import OURS, reports, run_pytest
from trioetcd.client.transport.endpoints import parse_endpoint
from trioetcd.testing.offline import Offline
from trioetcd.testing.server import MemoryServer


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


def was_dialed(listener):
    try:
        listener.accept()[0].close()
    except BlockingIOError:
        return False
    return True


PROJECT = """
import asyncio, os, socket
from contextlib import suppress
import etcd3gw, pytest, trio
from trioetcd.client import blocking, connect
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.etcd(size=1)
REAL, OTHER = int(os.environ["REAL"]), int(os.environ["OTHER"])
ON_IMPORT = blocking.connect(f"127.0.0.1:{REAL}").within(1)

def gateway(port):
    client = etcd3gw.client("127.0.0.1", port, api_path="/v3/", timeout=1)
    client.session.trust_env = False
    return client

class TestAutouse:
    @pytest.fixture(autouse=True)
    def emptied(self):
        ON_IMPORT.delete("k")

    async def test_setup(self, virtual_etcd_aio):
        pass

    async def test_trio_setup(self, virtual_etcd):
        pass

class TestCleanup:
    @pytest.fixture(autouse=True)
    def emptied(self):
        yield
        with suppress(Exception):
            gateway(REAL).delete("k")

    async def test_teardown(self, virtual_etcd_aio):
        pass

async def test_trio_connect(virtual_etcd):
    with suppress(Exception):
        async with connect(f"127.0.0.1:{REAL}") as client:
            await client.put("k")

async def test_trio_stream(virtual_etcd):
    await trio.open_tcp_stream("127.0.0.1", REAL)

async def test_gateway(virtual_etcd_aio):
    while True:
        with suppress(Exception):
            await asyncio.to_thread(gateway(REAL).put, "k", "v")

async def test_another_error(virtual_etcd):
    with suppress(Exception):
        gateway(REAL).put("k", "v")
    assert False

@pytest.mark.xfail
@pytest.mark.parametrize("passes", [False, True])
async def test_expected_failure(virtual_etcd, passes):
    with suppress(Exception):
        gateway(REAL).put("k", "v")
    assert passes

@pytest.fixture(scope="module")
def shared():
    with MemoryServer() as server, server.connect() as client:
        yield server, client

@pytest.fixture
def filled(etcd, shared):
    yield gateway(etcd.port).put("k", "v")
    shared[1].delete("k")

async def test_memory_servers(filled, etcd, shared, virtual_etcd_aio):
    with etcd.connect() as client:
        shared[1].put("k", client.get_value("k"))
    assert await asyncio.to_thread(gateway(shared[0].port).get, "k") == [b"v"]

@pytest.fixture(scope="module")
def database():
    socket.create_connection(("127.0.0.1", OTHER)).close()
    yield
    socket.create_connection(("127.0.0.1", OTHER)).close()

def test_without_virtual_time():
    socket.create_connection(("127.0.0.1", OTHER)).close()

@pytest.mark.etcd(allow_hosts=[f"127.0.0.1:{OTHER}"])
async def test_the_advice(virtual_etcd_aio, etcd):
    socket.create_connection(("127.0.0.1", OTHER)).close()

async def test_wider_scope(virtual_etcd, request):
    request.getfixturevalue("database")
"""


@pytest.mark.process
def test_real_addresses_are_refused_from_the_first_fixture_to_the_last_teardown(listener, tmp_path):
    (tmp_path / "test_app.py").write_text(PROJECT)
    port = listener.getsockname()[1]
    with socket.create_server(("127.0.0.1", 0)) as other:
        output = run_pytest(tmp_path, OURS, "-rp", REAL=str(port), OTHER=str(other.getsockname()[1]))
    assert not was_dialed(listener)
    failed = reports(output)
    names = "setup trio_setup teardown trio_connect trio_stream gateway another_error"
    assert failed.keys() == {f"test_{name}" for name in names.split()}, output
    for report in failed.values():
        assert f"allow_hosts=['127.0.0.1:{port}']" in report
    assert re.search("4 failed, 5 passed, 2 xfailed.* 3 errors", output), output


@pytest.mark.parametrize("allowed", ["127.0.0.1", "127.0.0.1:{}", "localhost", "localhost:{}"])
def test_a_host_is_allowed_by_address_or_by_name(allowed, listener):
    with Offline([allowed.format(listener.getsockname()[1])]).enforced():
        socket.create_connection(listener.getsockname()).close()


@pytest.mark.parametrize("allowed", ["127.0.0.1", "127.0.0.1:{}", "[::1]:{}"])
def test_one_loopback_address_allows_localhost(allowed, listener):
    """Most systems resolve it to both addresses, and libraries try them in turn."""
    port = listener.getsockname()[1]
    with Offline([allowed.format(port)]).enforced() as offline:
        offline.check_endpoints([parse_endpoint(f"{host}:{port}") for host in ("localhost", "[::1]", "127.0.0.1")])
        socket.create_connection(("localhost", port)).close()
    assert was_dialed(listener)


def test_the_advice_also_works_for_a_server_whose_port_varies(listener):
    with Offline().enforced(), pytest.raises(RuntimeError) as refusal:
        socket.create_connection(listener.getsockname())
    (host,) = re.findall(r"'(\S+)' if its port varies", str(refusal.value))
    with socket.create_server(("127.0.0.1", 0)) as next_run, Offline([host]).enforced():
        socket.create_connection(next_run.getsockname()).close()


@pytest.mark.parametrize("method", ["connect", "connect_ex"])
def test_another_port_of_an_allowed_host_is_refused(method, listener):
    with Offline(["127.0.0.1:1", "[::1]:2"]).enforced(), pytest.raises(RuntimeError, match="real address"):
        getattr(socket.socket(), method)(listener.getsockname())
    assert not was_dialed(listener)


def test_the_port_of_a_stopped_memory_server_is_real_again():
    with MemoryServer() as server:
        pass
    with socket.create_server((server.host, server.port)), Offline().enforced(), pytest.raises(RuntimeError):
        socket.create_connection((server.host, server.port))


def test_udp_and_earlier_daemon_threads_are_left_alone(listener):
    def export():
        began.wait()
        socket.create_connection(listener.getsockname()).close()

    began = threading.Event()
    (thread := threading.Thread(target=export, daemon=True)).start()
    with Offline().enforced() as offline, closing(socket.socket(type=socket.SOCK_DGRAM)) as udp:
        udp.connect(listener.getsockname())
        began.set()
        thread.join()
    assert offline.refusal is None


@pytest.mark.parametrize("hosts", ["127.0.0.1", [5432], ["http://127.0.0.1"], [""]])
def test_bad_hosts_are_refused(hosts):
    with pytest.raises((TypeError, ValueError), match="allow_hosts"):
        Offline(hosts)
