"""The programs of docs/EMBEDDING.md keep their promises when they are restarted or killed."""

import os
import re
import resource
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.harness.calls import wait_for
from tests.harness.servers import REPOSITORY, free_ports
from tests.harness.wire import Connection
from trioetcd.embed.blocking import embed

pytestmark = pytest.mark.timeout(300)

PAGE = (REPOSITORY / "docs/EMBEDDING.md").read_text()

# Its standard output stays open until it exits.
WEB_SERVER = "import os, time; print(os.getpid(), flush=True); time.sleep(200)"


def programs(kind):
    return re.findall(rf"^```python {kind}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_the_cluster_of_two_forms_from_a_compacted_store_and_starts_again(capsys):
    with embed("data") as client:
        client.put("runs", "6")
        client.compact(client.put("runs", "7").header.revision, physical=True)
    (program,) = (one for one in programs("embedded") if "join=" in one)
    ports = dict(zip(("23791", "23801", "23802"), map(str, free_ports(3)), strict=True))
    program = re.sub("|".join(ports), lambda found: ports[found[0]], program)
    for _ in range(2):
        exec(program, {})
        assert capsys.readouterr().out == "2 members have b'7' runs\n"


@pytest.mark.process
@pytest.mark.parametrize("kill", [signal.SIGHUP, signal.SIGKILL], ids=lambda number: number.name)
def test_the_web_server_stops_with_its_launcher(kill):
    (port,), (launcher,) = free_ports(1), programs("workers")
    Path("launch.py").write_text(launcher.replace("2379", str(port)))
    command = [sys.executable, "launch.py", sys.executable, "-c", WEB_SERVER]
    with subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": str(REPOSITORY)},
        start_new_session=True,
        preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),  # noqa: PLW1509 # pytest may run under nohup
    ) as process:
        try:
            assert process.stdout.readline()
            wait_for(lambda: has_status_call(port), "the launcher's loop", seconds_max=100)
            process.send_signal(kill)
            process.communicate(timeout=30)
        except BaseException:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise


def metrics(port):
    with Connection(("127.0.0.1", port)) as http:
        return http.request("GET", "/metrics").body.decode()


def has_status_call(port):
    return re.search(r'^grpc_server_started_total{grpc_method="Status".* [1-9]', metrics(port), re.MULTILINE)


def test_a_real_member_reports_its_file_descriptors():
    (port,) = free_ports(1)
    with embed("data", listen_client_urls=f"http://127.0.0.1:{port}"):
        found = dict(re.findall(r"^os_fd_(used|limit) (\S+)$", metrics(port), re.MULTILINE))
    assert 0 < float(found["used"]) < float(found["limit"]) == resource.getrlimit(resource.RLIMIT_NOFILE)[0]
