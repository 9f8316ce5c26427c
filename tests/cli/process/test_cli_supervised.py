"""What scripts and service managers observe of a member: its log, its process name and its notifications."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.calls import wait_for
from tests.harness.namespaces import require_namespaces
from tests.harness.servers import free_ports, lone_member, running
from tests.harness.wire import Connection
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process


def test_a_refused_start_is_logged_at_level_fatal(tmp_path: Path) -> None:
    server = lone_member("trioetcd", tmp_path)
    with socket.create_server(server.address):
        assert server.run_until_exit() == 1
    event, printed = server.log_tail(2).splitlines()
    assert event.startswith('{"level":"fatal",')
    assert "Address already in use" in json.loads(event)["reason"]
    assert printed == f"trioetcd: {json.loads(event)['reason']}"


def test_an_invalid_flag_is_not_logged_at_level_fatal(tmp_path: Path) -> None:
    """Bitnami's script deletes the data directory after a fatal line, which a typo does not justify."""
    server = lone_member("trioetcd", tmp_path, extra=["--election-timeout=200"])
    assert server.run_until_exit() == 1
    assert server.log_tail().startswith("trioetcd: --election-timeout")
    assert "fatal" not in server.log_tail()


def test_a_member_started_as_etcd_has_that_name_in_the_process_list(tmp_path: Path) -> None:
    server, link = lone_member("trioetcd", tmp_path), tmp_path / "etcd"
    link.symlink_to(Path(sys.executable).with_name("trioetcd"))
    server.use_program([str(link)])
    with running(server):
        process = Path(f"/proc/{server.pid}")
        assert (process / "cmdline").read_text().split("\0") == ["etcd", *server.command[1:], ""]
        assert (process / "comm").read_text() == "etcd\n"
        assert "PATH=" in (process / "environ").read_text()


def test_the_watchdog_is_not_armed_before_the_member_is_ready(tmp_path: Path) -> None:
    server = lone_member("trioetcd", tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(60)
        variables = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "200000"}
        with subprocess.Popen(server.command, env={**os.environ, **variables}) as process:
            try:
                assert [manager.recv(100) for _ in range(3)] == [b"READY=1", b"WATCHDOG=1", b"WATCHDOG=1"]
            finally:
                process.kill()


def test_a_request_limit_above_the_maximum_refuses_the_request_and_not_the_start(tmp_path: Path) -> None:
    server = lone_member("trioetcd", tmp_path, extra=[f"--max-request-bytes={100 << 20}"])

    def put(size_bytes: int) -> tuple[int, bytes]:
        body = b'{"key":"YQ==","value":"' + b"AAAA" * (size_bytes // 3) + b'"}'
        with Connection(server.address, seconds_max=120) as connection:
            response = connection.request("POST", "/v3/kv/put", body=body)
            return response.status, response.body

    with running(server):
        status, body = put(30_000_000)
        assert (status, b"request is too large" in body) == (400, True)
        assert put(29_999_000)[0] == 200
    assert "--max-request-bytes=104857600 is above the maximum" in server.log_path.read_text()


def test_a_member_that_waits_for_discovery_stops_at_the_first_signal(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    flags = ["--initial-cluster=", f"--discovery-endpoints=127.0.0.1:{port}", "--discovery-token=t"]
    server = lone_member("trioetcd", tmp_path, extra=[*flags, "--discovery-request-timeout=10ms"])
    server.spawn()
    try:
        wait_for(lambda: "discovery failed" in server.log_tail() or None, "the first attempt", seconds_max=60)
    finally:
        assert server.stop() == 0


WAITING = {
    "watch": "watch k --endpoints={endpoint} --rev=1",
    "make-mirror": "make-mirror {endpoint} --endpoints={endpoint} --prefix=k --dest-prefix=copy",
    "serve": "serve --config-file={pipe}",
}


@pytest.mark.parametrize("command", WAITING)
def test_sigterm_stops_the_first_process_of_a_container(tmp_path: Path, command: str) -> None:
    """The kernel does not apply a signal's default action to that process."""
    require_namespaces()
    os.mkfifo(pipe := tmp_path / "pipe")
    with MemoryServer() as server, server.connect() as client, ExitStack() as stack:
        client.put("k", "v")
        words = WAITING[command].format(endpoint=server.endpoints[0], pipe=pipe).split()
        line = ["unshare", "--pid", "--fork", "--kill-child", sys.executable, "-m", "trioetcd", *words]
        container = stack.enter_context(subprocess.Popen(line, stdout=subprocess.PIPE))
        stack.callback(container.kill)
        if command == "watch":
            container.stdout.readline()
        elif command == "serve":
            stack.enter_context(pipe.open("w"))
        else:
            wait_for(lambda: client.get_value("copy"), "the copy", seconds_max=60)
        first = int(Path(f"/proc/{container.pid}/task/{container.pid}/children").read_text())
        if command == "serve":  # Python does not run a handler for a signal that arrives just before a blocking read
            status = Path(f"/proc/{first}/status")
            wait_for(lambda: "(sleeping)" in status.read_text() or None, "the read of the pipe", seconds_max=60)
        os.kill(first, signal.SIGTERM)
        assert container.wait(20) == 128 + signal.SIGTERM


def test_a_sigterm_that_the_image_held_back_during_startup_stops_the_program() -> None:
    """contrib/docker/launch blocks the signal until Python can handle it."""
    require_namespaces()
    script = f"kill -TERM $$ && exec {sys.executable} -m trioetcd version"
    line = ["unshare", "--pid", "--fork", "env", "--block-signal=TERM", "bash", "-c", script]
    assert subprocess.run(line, capture_output=True, check=False).returncode == 128 + signal.SIGTERM


def test_the_log_cannot_go_to_another_file_if_standard_error_is_closed(tmp_path: Path) -> None:
    server = lone_member("trioetcd", tmp_path)
    server.wrapper = ["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh"]
    with running(server):
        assert {Path(f"/proc/{server.pid}/fd/{number}").readlink() for number in range(3)} == {Path(os.devnull)}
