"""Long-running commands (watch, lock, elect, mirror, snapshot), run as processes and stopped by a signal."""

import fcntl
import json
import os
import pty
import signal
import struct
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.harness.servers import Server, lone_member, running

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    member = lone_member("trioetcd", tmp_path_factory.mktemp("member"))
    with running(member):
        yield member


def start(server: Server, *arguments: str, **options: object) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "trioetcd", *arguments]
    environment = os.environ | {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{server.client_port}"}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(command, env=environment, text=True, **(pipes | options))


def run(server: Server, *arguments: str) -> str:
    process = start(server, *arguments)
    output, errors = process.communicate(timeout=60)
    assert process.returncode == 0, errors
    return output


def lines(process: subprocess.Popen[str], count: int) -> list[str]:
    assert process.stdout is not None
    return [process.stdout.readline().rstrip("\n") for _ in range(count)]


def end(process: subprocess.Popen[str]) -> int:
    process.send_signal(signal.SIGINT)
    process.communicate(timeout=60)
    return process.returncode


def test_watch_prints_each_event_and_runs_the_given_command_for_each_event(server: Server) -> None:
    run(server, "put", "w", "1")
    show = 'import os; print(os.environ["ETCD_WATCH_EVENT_TYPE"], os.environ["ETCD_WATCH_KEY"], flush=True)'
    process = start(server, "watch", "w", "--rev=1", "--", sys.executable, "-c", show)
    assert lines(process, 4) == ["PUT", "w", "1", '"PUT" "w"']
    run(server, "del", "w")
    assert lines(process, 4) == ["DELETE", "w", "", '"DELETE" "w"']
    assert end(process) != 0


def test_the_lock_command_holds_the_lock_until_a_signal_arrives_or_its_child_process_exits(server: Server) -> None:
    holder = start(server, "lock", "l")
    (key, _) = lines(holder, 2)
    assert key.startswith("l/")
    show = 'import os, sys; print(os.environ["ETCD_LOCK_KEY"]); sys.exit(7)'
    waiter = start(server, "lock", "l", sys.executable, "-c", show)
    assert end(holder) == 0
    output, _ = waiter.communicate(timeout=60)
    assert output.startswith("l/")
    assert output.strip() != key
    assert waiter.returncode == 7
    assert run(server, "get", "--prefix", "l/") == ""


def test_elect_wins_an_election_and_elect_listen_prints_the_leader(server: Server) -> None:
    leader = start(server, "elect", "e", "me")
    assert lines(leader, 2)[1] == "me"
    observer = start(server, "elect", "-l", "e")
    assert lines(observer, 2)[1] == "me"
    assert end(observer) == 0
    assert end(leader) == 0
    assert run(server, "get", "--prefix", "e/") == ""


def test_make_mirror_copies_existing_keys_and_later_changes(server: Server, tmp_path: Path) -> None:
    target = lone_member("trioetcd", tmp_path)
    with running(target):
        run(server, "put", "m/a", "1")
        process = start(server, "make-mirror", "--prefix=m/", "--dest-prefix=copy/", f"127.0.0.1:{target.client_port}")
        watch = start(target, "watch", "--prefix", "copy/", "--rev=1")
        assert lines(watch, 3) == ["PUT", "copy/a", "1"]
        run(server, "del", "m/a")
        assert lines(watch, 2) == ["DELETE", "copy/a"]
        end(watch)
        end(process)


def test_snapshot_save_writes_a_valid_file_with_owner_only_permissions(server: Server, tmp_path: Path) -> None:
    run(server, "put", "s", "1")
    file = tmp_path / "backup.snap"
    assert run(server, "snapshot", "save", str(file)).startswith(f"Snapshot saved at {file}\n")
    assert file.stat().st_mode & 0o777 == 0o600
    assert [path.name for path in tmp_path.iterdir()] == ["backup.snap"]
    assert json.loads(run(server, "utl", "snapshot", "status", str(file), "-w", "json"))["totalKey"] >= 1


def test_an_unreachable_endpoint_is_reported_in_the_connection_error(server: Server) -> None:
    process = start(server, "--endpoints=127.0.0.1:1", "--command-timeout=300ms", "get", "a")
    _, errors = process.communicate(timeout=60)
    assert process.returncode == 1
    assert "127.0.0.1:1: cannot connect" in errors


def test_periodic_snapshots_are_saved_and_the_oldest_removed(server: Server, tmp_path: Path) -> None:
    (tmp_path / "a-note.snap").touch()
    process = start(server, "snapshot", "save", str(tmp_path / "a.snap"), "--every", "1s", "--keep", "2")
    printed = lines(process, 7)  # the fourth snapshot has been saved, so the first has been removed
    process.send_signal(signal.SIGINT)
    printed += process.stdout.read().splitlines()  # more may have been saved before the signal arrived
    process.communicate(timeout=60)
    saved = [line.removeprefix("Snapshot saved at ") for line in printed[::2]]
    left = {str(path) for path in tmp_path.iterdir()}
    assert saved[0] not in left
    assert saved[-2] in left
    assert str(tmp_path / "a-note.snap") in left


def test_du_lists_size_and_key_count_per_prefix(server: Server) -> None:
    for key, size in (("/du/a/1", 100), ("/du/a/2", 100), ("/du/b", 50), ("/du/", 7)):
        run(server, "put", key, "x" * size)
    rows = [line.split() for line in run(server, "du", "/du/").splitlines()]
    assert rows == [["214", "2", "/du/a/"], ["55", "1", "/du/b"], ["11", "1", "/du/"], ["280", "4", "all"]]
    assert ["280", "4", "/du/"] in [line.split() for line in run(server, "du").splitlines()]


def test_keys_and_leases_round_trip_through_export_and_import(server: Server, tmp_path: Path) -> None:
    run(server, "put", "move/text", 'a "quoted" ü\nline')
    lease = run(server, "lease", "grant", "1000").split()[1]
    run(server, "put", "move/leased", "1", f"--lease={lease}")
    path = tmp_path / "keys.jsonl"
    run(server, "export", str(path), "--prefix", "move/")
    lines = path.read_text().splitlines()
    assert [json.loads(line) for line in lines] == [
        {"lease": lease, "ttl": 1000},
        {"key": "move/leased", "value": "1", "lease": lease},
        {"key": "move/text", "value": 'a "quoted" ü\nline'},
    ]
    run(server, "del", "move/", "--prefix")
    run(server, "lease", "revoke", lease)
    path.write_bytes(b"\xef\xbb\xbf" + "\r\n".join([*lines, "", lines[-1]]).encode())  # with a BOM and CRLF
    run(server, "import", str(path))
    assert run(server, "export", "--prefix", "move/").splitlines() == lines
    assert lease in run(server, "lease", "timetolive", lease, "--keys")


def test_import_and_export_keep_the_leading_zeros_of_a_lease_id(server: Server, tmp_path: Path) -> None:
    lines = [
        '{"lease": "000000000000001f", "ttl": 1000}',
        '{"key": "zeros", "value": "1", "lease": "000000000000001f"}',
    ]
    path = tmp_path / "keys.jsonl"
    path.write_text("\n".join(lines))
    run(server, "import", str(path))
    assert run(server, "export", "--prefix", "zeros").splitlines() == lines
    assert "000000000000001f" in run(server, "lease", "list").split()


def test_import_reports_an_invalid_line_before_writing_any_key(server: Server, tmp_path: Path) -> None:
    path = tmp_path / "keys.jsonl"
    path.write_text('{"key": "wrong/1", "value": "1"}\n{"key": "wrong/2"}\n')
    process = start(server, "import", str(path))
    _, errors = process.communicate(timeout=60)
    assert process.returncode != 0
    assert "line 2: missing field 'value'" in errors
    assert run(server, "get", "wrong/", "--prefix") == ""


def test_top_prints_one_table_and_exits_when_stdout_is_not_a_terminal(server: Server) -> None:
    head, row = run(server, "top", "--interval", "200ms").splitlines()
    assert head.split()[:3] == ["MEMBER", "ROLE", "TERM"]
    assert row.split()[:2] == ["m1", "leader"]


def test_top_on_a_terminal_outlasts_the_command_timeout(server: Server) -> None:
    screen, terminal = pty.openpty()
    process = start(server, "top", "--interval=6s", "--command-timeout=5s", stdout=terminal)
    os.close(terminal)
    try:
        assert any(b"MEMBER" in os.read(screen, 4096) for _ in range(10))
    finally:
        code = end(process)
        os.close(screen)
    assert code == 5


def test_shell_completion_offers_keys_and_values(server: Server) -> None:
    for key in ("complete/a/1", "complete/a/2", "complete/b"):
        run(server, "put", key, f"value of {key}")

    def completed(words: str) -> list[str]:
        environment = {
            "_TRIOETCD_COMPLETE": "fish_complete",
            "COMP_WORDS": words,
            "COMP_CWORD": words.rsplit(" ", 1)[-1],
        }
        script = "import sys; sys.argv[0] = 'trioetcd'; from trioetcd.cli import main; main(prog_name='trioetcd')"
        address = f"127.0.0.1:{server.client_port}"
        environment = os.environ | environment | {"ETCDCTL_ENDPOINTS": address}
        found = subprocess.run(
            [sys.executable, "-c", script], env=environment, capture_output=True, text=True, check=True
        )
        return [line.split(",", 1)[1] for line in found.stdout.splitlines()]

    assert completed("trioetcd get comp") == ["complete/"]
    assert completed("trioetcd get complete/") == ["complete/a/", "complete/b"]
    assert completed("trioetcd put complete/b ") == ["value of complete/b"]


def test_member_list_defaults_to_table_format_only_on_a_terminal(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert ", started, m1, " in run(server, "member", "list")
    here, there = pty.openpty()
    fcntl.ioctl(there, termios.TIOCSWINSZ, struct.pack("4H", 24, 200, 0, 0))
    monkeypatch.delenv("COLUMNS", raising=False)
    process = start(server, "member", "list", stdout=there)
    os.close(there)
    shown = b""
    with suppress(OSError):  # Linux reports the end of the output as EIO
        while piece := os.read(here, 10_000):
            shown += piece
    process.communicate(timeout=60)
    os.close(here)
    assert " started │ " in shown.decode()


@pytest.mark.parametrize("line", ["make-mirror --command-timeout=100ms 127.0.0.1:1", "lock l no-such-command"])
def test_make_mirror_and_lock_print_a_one_line_error_on_failure(server: Server, line: str) -> None:
    run(server, "put", "some", "key")
    process = start(server, *line.split())
    _, errors = process.communicate(timeout=60)
    assert (process.returncode, errors[:7], errors.count("\n")) == (1, "Error: ", 1)
