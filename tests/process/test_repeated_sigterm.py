"""A SIGTERM that is delivered again, at any point of a command's shutdown, does not cut it short."""

import subprocess
import sys
import time

import pytest

from tests.harness.calls import wait_for
from tests.harness.servers import free_ports
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process

SECONDS_MAX = 60
PROGRAM = """
from trioetcd.cli import main
from trioetcd.cli.member import local_cluster
from trioetcd.util import stop_requests
stop_requests.REPEAT_SECONDS = 600  # a busy machine needs more than a second
local_cluster._USUAL_PORTS = ()
main()
"""
SERVE = "serve --listen-client-urls=http://{0} --advertise-client-urls=http://{0} --listen-peer-urls=http://{1}"


@pytest.mark.parametrize(
    ("line", "ready", "code"),
    [
        pytest.param(SERVE, "ready to serve", 0, id="serve"),
        pytest.param("cluster 1", "Ctrl+C", 0, id="cluster"),
        pytest.param("gateway start --listen-addr={0} {endpoints}", "ready to proxy", 0, id="gateway"),
        pytest.param("grpc-proxy start --listen-addr={0} {endpoints}", "ready to proxy", 0, id="grpc-proxy"),
        pytest.param("backup run saved {endpoints}", "recording changes", 0, id="backup"),
        pytest.param("elect {endpoints} held me", "held/", 0, id="elect"),
        pytest.param("lock {endpoints} held", "held/", 0, id="lock"),
        pytest.param("lock {endpoints} held sh script", "held/", 5, id="lock with a command"),
    ],
)
def test_a_command_stops_as_after_one_signal(tmp_path, line, ready, code):
    (tmp_path / "script").write_text("echo $ETCD_LOCK_KEY; exec sleep 60")
    output, addresses = tmp_path / "output", [f"127.0.0.1:{port}" for port in free_ports(2)]
    with MemoryServer() as server, output.open("w") as file:
        words = line.format(*addresses, endpoints=f"--endpoints={server.endpoints[0]}").split()
        with subprocess.Popen([sys.executable, "-c", PROGRAM, *words], cwd=tmp_path, stdout=file, stderr=file) as child:
            try:
                wait_for(lambda: ready in output.read_text() or child.poll(), ready, seconds_max=SECONDS_MAX)
            finally:
                deadline = time.monotonic() + SECONDS_MAX
                while child.poll() is None and time.monotonic() < deadline:
                    child.terminate()
                    time.sleep(0.002)
                child.kill()
        assert child.returncode == code, output.read_text()
        with server.connect() as client:
            assert client.get("held/", prefix=True).count == 0
    if words[0] == "cluster":
        assert '"msg":"stopped"' in (tmp_path / "trioetcd-cluster/m1.log").read_text()
