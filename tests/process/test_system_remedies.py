"""Follows the remedies that change the machine: its hard limits, kernel parameters, systemd units and clock."""

import re

import pytest

from tests.harness.guest import booted

pytestmark = [pytest.mark.process, pytest.mark.timeout(1200)]  # emulation is about 20 times slower

AS_USER = "setpriv --reuid=trioetcd --regid=trioetcd --clear-groups"
SERVE = f"{AS_USER} trioetcd serve --data-dir /tmp/data"
CLIENT = "trioetcd --dial-timeout 60s --command-timeout 60s"
CURL = "curl --silent --show-error --fail-with-body"
HEALTH = f"{CURL} localhost:2379/health"
PUT = f"""{CURL} localhost:2379/v3/kv/put -d '{{"key": "a2V5", "value": "c2F2ZWQ="}}'"""
GET = f"""{CURL} localhost:2379/v3/kv/range -d '{{"key": "a2V5"}}' | grep c2F2ZWQ="""
DROP_INS = "/etc/systemd/system/trioetcd.service.d"


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with booted(tmp_path_factory.mktemp("guest")) as guest:
        yield guest


@pytest.fixture
def guest(machine, tmp_path):
    machine.run(f"rm -rf /tmp/* /var/lib/trioetcd {DROP_INS}; mkdir {DROP_INS}")
    configure(machine, "Restart=no", "StandardOutput=truncate:/run/member.log")
    yield machine
    (tmp_path / "log").write_text(machine.run("systemctl stop trioetcd; touch /run/member.log; cat /run/member.log"))


def configure(guest, *settings):
    lines = "\n".join(("[Service]", *settings))
    guest.run(f"echo '{lines}' >> {DROP_INS}/test.conf; systemctl daemon-reload")


def last_line(guest):
    return guest.run("tail -n 1 /run/member.log")


def serving(command, then):
    """Return a script that starts a member, writes to it, and runs `then`."""
    return f"{command} & trap 'kill $!; wait' EXIT; until {HEALTH}; do kill -0 $!; sleep 1; done; {PUT}; {then}"


def locked_kilobytes(status):
    return int(re.search(r"VmLck:\s+(\d+)", status)[1])


def test_raising_the_limit_on_locked_memory_in_a_shell(guest):
    message = guest.run(f"{SERVE} --memory-mlock", fails=True)
    (command,) = set(re.findall(r"`(ulimit .*?)` as root", message))  # it is logged, and printed
    assert "not permitted" in guest.run(f"{AS_USER} sh -c '{command}'", fails=True)
    assert locked_kilobytes(guest.run(serving(f"{command}; {SERVE} --memory-mlock", "cat /proc/$!/status"))) > 20_000


def test_raising_the_limit_on_open_files_in_a_shell(guest):
    (command,) = re.findall(r"`(ulimit .*?)` as root", guest.run(f"ulimit -n 100; {SERVE}", fails=True))
    guest.run(serving(f"ulimit -n 100; {command}; {SERVE}", GET))


def test_raising_both_limits_in_the_unit(guest):
    configure(guest, "LimitNOFILE=100", "Environment=ETCD_MEMORY_MLOCK=true")
    guest.run("systemctl start trioetcd", fails=True)
    ((count, name),) = re.findall(r"(\d+)` as root, or (\w+) for systemd", last_line(guest))
    configure(guest, f"{name}={count}")
    guest.run("systemctl start trioetcd", fails=True)
    (setting,) = re.findall(r"Limit\w+=\w+", last_line(guest))
    configure(guest, setting)
    guest.run(f"systemctl start trioetcd; {PUT}")
    assert locked_kilobytes(guest.run("cat /proc/$(systemctl show -P MainPID trioetcd)/status")) > 20_000


WRITE_WITHOUT_FILES = """
from http.client import HTTPConnection
from pathlib import Path

connection = HTTPConnection("127.0.0.1", 2379)
for _ in range(1000):
    connection.request("POST", "/v3/kv/put", '{"key": "bW9yZQ=="}')
    connection.getresponse().read()
    Path("/proc/sys/fs/file-max").write_text("1")  # root is exempt
"""


def test_raising_the_kernels_limit_on_open_files(guest):
    configure(guest, "Environment=ETCD_SNAPSHOT_COUNT=20")
    limit = guest.run("cat /proc/sys/fs/file-max").strip()
    guest.run(f"systemctl start trioetcd; {PUT}")
    pid = int(guest.run("systemctl show -P MainPID trioetcd"))  # systemctl fails during the shortage
    try:
        guest.run(f"python <<'END'{WRITE_WITHOUT_FILES}END", fails=True)
        guest.run(f"while kill -0 {pid}; do sleep 1; done")
        (command,) = re.findall(
            r"(?i)raise the limit on open files \((sysctl .*?)\)", guest.run("tail -n 2 /run/member.log")
        )
        assert "Traceback" not in guest.run("cat /run/member.log")
        guest.run(f"{command}=100000; systemctl start trioetcd; {GET}; {PUT}")
    finally:
        guest.run(f"echo {limit} > /proc/sys/fs/file-max")


def test_setting_a_clock_that_is_earlier_than_a_certificate(guest):
    guest.run("cd /run; trioetcd cert ca; trioetcd cert member localhost; chown -R trioetcd certs")
    url = "https://127.0.0.1:2379"
    configure(
        guest,
        "Environment=ETCD_CERT_FILE=/run/certs/localhost.pem ETCD_KEY_FILE=/run/certs/localhost.key",
        f"Environment=ETCD_LISTEN_CLIENT_URLS={url} ETCD_ADVERTISE_CLIENT_URLS={url}",
    )
    put = f"{CLIENT} --endpoints {url} --cacert /run/certs/ca.pem put key value"
    guest.run("date --set '-7 days'; systemctl start trioetcd")
    assert "is not valid yet; check the system clock" in guest.run(put, fails=True)
    assert guest.run(f"date --set '+7 days'; {put}").endswith("OK\n")


def test_setting_the_clock_of_a_running_backup(guest):
    verify = "trioetcd backup verify /tmp/backup --max-age 1h"
    # A running backup would take most of the emulated CPU from `verify`.
    pause, resume = (f"systemctl kill --signal {name} backup" for name in ("STOP", "CONT"))
    until_verified = f"until sleep 15; {pause}; {verify}; do {resume}; done"
    guest.run(f"date --set '+1 day'; systemctl start trioetcd; {PUT}")
    guest.run(f"systemd-run --unit backup -p StandardOutput=null {CLIENT} backup run /tmp/backup")
    try:
        guest.run(f"until ls /tmp/backup/*/*.changes; do sleep 3; done; {until_verified}; date --set '-1 day'")
        assert "check both hosts' clocks" in guest.run(verify, fails=True)
        guest.run(f"{resume}; sleep 55; {until_verified}")  # it accepts a step after a minute
    finally:
        guest.run("systemctl stop backup")
