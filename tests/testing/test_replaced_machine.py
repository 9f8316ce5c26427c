"""The fixtures in a test that has replaced parts of the machine: its files, clocks or platform."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

# A separate session, because it matters which test is the first to import the server.
TESTS = """
import ssl, sys
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from unittest import mock

import freezegun, pytest

def broken(*names):
    return [mock.patch(name, side_effect=AssertionError(name)) for name in names]

REPLACEMENTS = {
    "pyfakefs": list,
    "no-files": lambda: broken(
        "builtins.open", "io.open", "os.open", "os.listdir", "os.scandir", "os.path.isdir", "os.path.exists",
        "os.statvfs", "shutil.disk_usage", "pathlib.Path.stat", "pathlib.Path.open",
    ),
    "mock_open": lambda: [mock.patch("builtins.open", mock.mock_open(read_data="text"))],
    "no-limits": lambda: broken("resource.getrlimit", "os.cpu_count", "socket.gethostname", "socket.gethostbyname"),
    "low-limit": lambda: [mock.patch("resource.getrlimit", return_value=(100, 100))],
    "no-environment": lambda: [mock.patch.dict("os.environ", clear=True)],
    "stopped-clocks": lambda: [
        mock.patch(f"time.{name}", return_value=0) for name in ("time", "monotonic", "perf_counter", "sleep")
    ],
    "freezegun": lambda: [freezegun.freeze_time("2001-01-01")],
}

@pytest.fixture(params=REPLACEMENTS)
def replaced(request):
    if request.param == "pyfakefs":
        request.getfixturevalue("fs")
    with ExitStack() as stack:
        for patch in REPLACEMENTS[request.param]():
            stack.enter_context(patch)
        yield

@pytest.fixture(autouse=True)
def no_library_is_imported_during_a_test():
    def packages():
        return {name.partition(".")[0] for name in sys.modules} - sys.stdlib_module_names

    before = packages()
    yield
    assert packages() - before <= {"Path", "django"}  # pyfakefs's own

def get(etcd, path):
    with closing(HTTPConnection(etcd.host, etcd.port)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read()

def write_and_restart(etcd, **options):
    with etcd.connect(**options) as client:
        client.put("key", "value")
        etcd.kill(0)
        etcd.start(0)
        etcd.advance(700)  # the members run their periodic checks
        assert client.get_value("key") == b"value"

@pytest.mark.etcd(enable_ui=True, auth=True)
def test_real_time(replaced, etcd):
    write_and_restart(etcd)
    assert b"<html" in get(etcd, "/ui/")

async def test_virtual_time(replaced, virtual_etcd):
    from trioetcd.client import Client

    async with virtual_etcd.connect() as client:
        assert isinstance(client, Client)  # no module was imported twice
        await client.put("key", "value")

def test_files_are_replaced_after_the_start(etcd, fs):
    write_and_restart(etcd)
    assert b"etcd_server_has_leader" in get(etcd, "/metrics")

@pytest.fixture
def frozen():
    with freezegun.freeze_time("2001-01-01"):
        yield

@pytest.mark.etcd(tls="mutual")
def test_tls_in_another_year(frozen, etcd):
    write_and_restart(etcd)
    context = ssl.create_default_context(cafile=etcd.tls.ca)
    context.load_cert_chain(etcd.tls.cert, etcd.tls.key)
    write_and_restart(etcd, tls=context)

@pytest.mark.etcd(tls=True)
def test_tls_needs_real_files(fs, request):
    with pytest.raises(RuntimeError, match="before the file system is replaced.*SSLContext"):
        request.getfixturevalue("etcd")

@pytest.mark.etcd(tls=True)
def test_tls_as_advised(etcd, fs):
    write_and_restart(etcd, tls=ssl.create_default_context(cafile=etcd.tls.ca))
"""


def test_the_fixtures_work_when_a_test_has_replaced_parts_of_the_machine(tmp_path):
    (tmp_path / "test_replaced.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "--tb=native", "-p", "trioetcd.testing.fixtures"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=280, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "20 passed" in done.stdout
