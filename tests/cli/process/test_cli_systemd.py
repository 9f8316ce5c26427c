"""systemd notifications, received on a socket that the test creates."""

import os
import re
import resource
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.harness.servers import lone_member
from tests.harness.tiers import require, require_root
from trioetcd.cli.process.systemd import ServiceManager
from trioetcd.log import null_logger

UNIT = Path(__file__).parents[3] / "contrib" / "systemd" / "trioetcd.service"
PYTHON = f'"{sys.executable}"'  # systemd splits an unquoted path at spaces


@pytest.mark.process
def test_a_member_notifies_systemd_when_ready_and_when_stopping(tmp_path: Path) -> None:
    server = lone_member("trioetcd", tmp_path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(30)
        variables = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "60000000"}
        with subprocess.Popen(server.command, env={**os.environ, **variables}) as process:
            try:
                heard = {manager.recv(100), manager.recv(100)}
                assert heard == {b"READY=1", b"WATCHDOG=1"}
                soft, hard = resource.prlimit(process.pid, resource.RLIMIT_NOFILE)
                assert soft == hard
                process.send_signal(signal.SIGTERM)
                assert manager.recv(100) == b"STOPPING=1"
                assert process.wait(60) == 0
            finally:
                process.kill()


async def test_the_systemd_watchdog_is_pinged_at_half_the_watchdog_timeout(
    autojump_clock: MockClock, socket_folder: Path
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(socket_folder / "notify"))
        manager.setblocking(False)
        variables = {"NOTIFY_SOCKET": str(socket_folder / "notify"), "WATCHDOG_USEC": "2000000"}
        service = ServiceManager(variables, log=null_logger())
        service.notify("READY=1")
        with trio.move_on_after(4.5):
            await service.ping_watchdog()
        assert [manager.recv(100) for _ in range(6)] == [b"READY=1", *[b"WATCHDOG=1"] * 5]


@pytest.mark.parametrize("variables", [{}, {"WATCHDOG_USEC": "1000", "WATCHDOG_PID": "1"}, {"WATCHDOG_USEC": "soon"}])
async def test_sd_notify_raises_no_error_without_systemd(variables: dict[str, str]) -> None:
    manager = ServiceManager(variables, log=null_logger())
    manager.notify("READY=1")
    await manager.ping_watchdog()
    ServiceManager({"NOTIFY_SOCKET": "/nowhere/socket"}, log=null_logger()).notify("READY=1")


def test_systemd_accepts_the_unit_file(tmp_path: Path) -> None:
    verifier = require("systemd-analyze")
    unit = tmp_path / "trioetcd.service"
    unit.write_text(UNIT.read_text().replace("/usr/local/bin/trioetcd", PYTHON))  # the program must exist
    result = subprocess.run([verifier, "verify", str(unit)], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")


IN_A_NAMESPACE = """
set -e
mount -t tmpfs none /run
mkdir -p /run/systemd/system /run/user /run/conf/systemd/user
ip link set lo up
printf '%s' "$UNIT" > /run/conf/systemd/user/trioetcd.service
export XDG_RUNTIME_DIR=/run/user XDG_CONFIG_HOME=/run/conf
/lib/systemd/systemd --user &
manager=$!
for _ in $(seq 100); do [ -S /run/user/systemd/private ] && break; sleep 0.05; done
[ -S /run/user/systemd/private ] || exit 77
systemctl --user start trioetcd
curl -s http://127.0.0.1:2379/health; echo
systemctl --user stop trioetcd
systemctl --user show trioetcd -p StateDirectory,Result,ExecMainStatus
kill $manager
wait $manager  # it takes its groups of processes away
"""
"""Runs a private systemd user instance in temporary namespaces."""


@pytest.mark.process
def test_a_real_systemd_starts_and_stops_the_unit() -> None:
    """systemd is notified when the member is ready, and the data is in the unit's state directory."""
    require_root()
    for program in ("systemctl", "unshare", "curl", "ip"):
        require(program)
    unit = UNIT.read_text().replace("/usr/local/bin/trioetcd", f"{PYTHON} -m trioetcd")
    unit = re.sub(r"^(User|Protect\w+|PrivateTmp)=.*", "", unit, flags=re.MULTILINE)  # these need the system instance
    namespaces = ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--cgroup"]
    done = subprocess.run(
        ["unshare", *namespaces, "bash", "-c", IN_A_NAMESPACE],
        env={**os.environ, "UNIT": unit},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    if done.returncode == 77 or "unshare failed" in done.stderr:
        pytest.skip("systemd cannot run in this environment")
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.startswith('{"health":"true"')
    assert {"StateDirectory=trioetcd", "Result=success", "ExecMainStatus=0"} <= set(done.stdout.split())
