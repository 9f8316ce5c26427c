"""Startup and shutdown of real processes: exit codes, one-line errors, and no start with silently empty state."""

import contextlib
import shutil
import signal
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.harness.servers import Server, healthy, lone_member, running
from tests.process.client import Refused, b64, call, everything, open_watch, put
from trioetcd.util.stop_requests import REPEAT_SECONDS

pytestmark = pytest.mark.process

FILL = 50
EXIT_SECONDS_MAX = 60.0


def start_and_wait_for_exit(server: Server) -> tuple[int, list[str]]:
    """Start a member that must fail. Return its exit code and its output, without the JSON log lines."""
    server.log_path.unlink(missing_ok=True)
    code = server.run_until_exit()
    lines = server.log_path.read_text().splitlines()
    return code, [line for line in lines if not line.startswith("{")]


def assert_one_message(lines: list[str]) -> None:
    """Check that the output is one cause and its steps, without a traceback."""
    cause, *steps = lines
    assert cause.startswith("trioetcd: "), "\n".join(lines)
    assert all(step.startswith("  ") for step in steps), "\n".join(lines)


def assert_refused(server: Server, *words: str) -> None:
    """Check that the member exits with status 1 and one message, whose first line has these words."""
    code, lines = start_and_wait_for_exit(server)
    assert code == 1, lines
    assert_one_message(lines)
    for word in words:
        assert word in lines[0], f"expected {word!r} in the startup error, got: {lines[0]}"


@pytest.fixture
def server(tmp_path: Path) -> Server:
    """A single member that has not been started."""
    return lone_member("trioetcd", tmp_path, extra=("--log-level=info",))


@pytest.fixture
def filled(server: Server) -> Server:
    """A stopped member that has stored keys."""
    with running(server):
        for number in range(FILL):
            put(server, f"key{number}", "v" * 200)
    return server


@contextlib.contextmanager
def started(server: Server) -> Iterator[Server]:
    """A running member, which is stopped after the test if necessary."""
    with running(server):
        yield server


# ---- stopping


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_sigterm_or_sigint_stops_the_member_gracefully(server: Server, number: signal.Signals) -> None:
    with started(server):
        put(server, "a", "1")
        assert server.process is not None
        server.process.send_signal(number)
        assert server.process.wait(EXIT_SECONDS_MAX) == 0
    log = server.log_path.read_text()
    assert '"msg":"stopped"' in log
    assert "Traceback" not in log


def test_sigterm_stops_the_member_while_clients_are_connected(server: Server) -> None:
    with started(server), contextlib.closing(open_watch(server, 1)):
        assert server.process is not None
        server.process.send_signal(signal.SIGTERM)
        assert server.process.wait(EXIT_SECONDS_MAX) == 0


def test_a_second_sigterm_aborts_the_graceful_shutdown(server: Server) -> None:
    """A graceful shutdown gives requests in flight five seconds. Here, one is waiting for a lock."""
    with started(server):
        lease = call(server, "/v3/lease/grant", {"TTL": 60})["ID"]
        call(server, "/v3/lock/lock", {"name": b64("door"), "lease": lease})
        with socket.create_connection(server.address) as waiting:
            body = b'{"name":"%s"}' % b64("door").encode()
            waiting.sendall(b"POST /v3/lock/lock HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
            wait_for(lambda: everything(server)[0] == 3)  # the request is queued for the lock
            assert server.process is not None
            server.process.send_signal(signal.SIGTERM)
            wait_for(lambda: "shutting down" in server.log_path.read_text())
            time.sleep(REPEAT_SECONDS)
            assert server.exit_code() is None
            server.process.send_signal(signal.SIGTERM)
            assert server.process.wait(EXIT_SECONDS_MAX) == 128 + signal.SIGTERM
        assert '"msg":"stopped"' not in server.log_path.read_text()


def wait_for(condition: Callable[[], bool], seconds_max: float = 60.0) -> None:
    deadline = time.monotonic() + seconds_max
    while not condition():
        assert time.monotonic() < deadline, (
            f"the predicate on line {condition.__code__.co_firstlineno} did not become true within {seconds_max} s"
        )
        time.sleep(0.02)


# ---- restarting


def test_data_survives_a_restart(filled: Server) -> None:
    with started(filled):
        revision, kvs = everything(filled)
        assert len(kvs) == FILL
        assert revision == FILL + 1
        assert put(filled, "more", "1") == FILL + 2
    assert "already initialized as member before" in filled.log_path.read_text()


def test_initial_cluster_flags_are_ignored_after_the_first_start(filled: Server) -> None:
    filled.command = [
        *filled.command,
        *("--initial-cluster=gone=http://127.0.0.1:1,=", "--initial-cluster-state=existing"),
        *("--initial-cluster-token=another", "--initial-advertise-peer-urls=http://127.0.0.1:1"),
    ]
    with started(filled):
        assert len(everything(filled)[1]) == FILL


def test_data_survives_sigkill(server: Server) -> None:
    with started(server):
        for number in range(FILL):
            put(server, f"key{number}", "v")
        server.kill()
        server.spawn()
        server.wait_ready()
        assert len(everything(server)[1]) == FILL


# ---- startup failures


def last_segment(server: Server) -> Path:
    return max((server.data_dir / "member" / "wal").glob("*.wal"))


def test_startup_fails_if_the_client_port_is_in_use(server: Server) -> None:
    with socket.create_server(("127.0.0.1", server.client_port)):
        assert_refused(server, str(server.client_port))


def test_startup_fails_if_the_peer_port_is_in_use(server: Server) -> None:
    with socket.create_server(("127.0.0.1", server.peer_port)):
        assert_refused(server, str(server.peer_port))


def test_startup_fails_if_the_data_directory_is_in_use(server: Server, tmp_path: Path) -> None:
    with started(server):
        second = lone_member("trioetcd", tmp_path / "second")
        second.command = [
            *second.command[:4],
            *(part.replace(str(second.data_dir), str(server.data_dir)) for part in second.command[4:]),
        ]
        assert_refused(second, str(server.data_dir))
        assert healthy(server.address)


def test_startup_fails_if_the_data_directory_cannot_be_created(server: Server) -> None:
    server.data_dir.write_text("a file is in the way")
    assert_refused(server, f"{server.data_dir} cannot be used", "File exists", "choose a --data-dir")


def test_startup_fails_with_contradictory_flags(server: Server) -> None:
    server.command = [*server.command, "--heartbeat-interval=500", "--election-timeout=1000"]
    assert_refused(server, "election-timeout")


def test_startup_fails_if_the_member_name_is_not_in_the_initial_cluster(server: Server) -> None:
    server.command = [*server.command, "--name=somebody"]
    assert_refused(server, "somebody")


def damage(path: Path, share: float) -> None:
    """Flip some bytes in the written part of a file."""
    data = bytearray(path.read_bytes())
    written = len(bytes(data).rstrip(b"\0"))
    position = int(written * share)
    data[position : position + 8] = bytes(byte ^ 0xFF for byte in data[position : position + 8])
    path.write_bytes(data)


@pytest.mark.parametrize("share", [0.0, 0.3, 0.6])
def test_startup_fails_with_a_corrupt_wal(filled: Server, share: float) -> None:
    segment = last_segment(filled)
    damage(segment, share)
    assert_refused(filled, str(segment.name))


def test_startup_fails_with_a_missing_wal(filled: Server) -> None:
    shutil.rmtree(filled.data_dir / "member" / "wal")
    assert_refused(filled, str(filled.data_dir))


def engine_files(server: Server) -> list[Path]:
    """Return the database files that contain data."""
    member = server.data_dir / "member"
    return sorted(
        path
        for path in member.rglob("*")
        if path.is_file()
        and "wal" not in path.parts
        and path.suffix in {".log", ".ldb", ".sst"}
        and path.stat().st_size
    )


def test_database_corruption_never_causes_silent_data_loss(filled: Server) -> None:
    """The WAL can no longer replay what is in the database, so corruption must not look like an older state."""
    files = engine_files(filled)
    assert files, sorted(filled.data_dir.rglob("*"))
    for path in files:
        damage(path, 0.4)
    check_not_as_if_empty(filled)


@pytest.mark.parametrize("name", ["CURRENT", "MANIFEST"])
def test_a_member_with_a_missing_database_file_recovers_all_data_or_refuses_to_start(filled: Server, name: str) -> None:
    member = filled.data_dir / "member"
    for path in [path for path in member.rglob(f"{name}*") if path.is_file()]:
        path.unlink()
    check_not_as_if_empty(filled)


def check_not_as_if_empty(server: Server) -> None:
    """The member either refuses to start with one message, or recovers all data from the WAL."""
    server.log_path.unlink(missing_ok=True)
    server.spawn()
    try:
        wait_for(lambda: server.exit_code() is not None or healthy(server.address))
        if server.exit_code() is None:
            assert len(everything(server)[1]) == FILL
            return
        lines = [line for line in server.log_path.read_text().splitlines() if not line.startswith("{")]
        assert server.exit_code() == 1, lines
        assert_one_message(lines)
    finally:
        server.stop()


def test_the_startup_log_identifies_the_member_and_contains_the_same_ready_message_as_etcd(server: Server) -> None:
    """etcd's operators look for these lines in the startup log."""
    with started(server), contextlib.suppress(Refused):
        call(server, "/v3/maintenance/status", {})
    log = server.log_path.read_text()
    for words in ("etcd-version", "member-id", "cluster-id", str(server.data_dir), "ready to serve client requests"):
        assert words in log, f"expected {words!r} in the startup log"
    (ready,) = (
        line for line in log.splitlines() if '"status":"SERVING"' in line
    )  # Testcontainers for Node waits for it
    assert "ready to serve client requests" in ready
