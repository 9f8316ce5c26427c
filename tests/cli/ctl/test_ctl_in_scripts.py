"""Commands as shell scripts use them: with pipes in place of files, and judged by their exit status."""

import os
import pty
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.harness.calls import wait_for
from tests.harness.certificates import Certificates
from tests.harness.servers import lone_member, running
from trioetcd.cli import main
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process

PROGRAM = [sys.executable, "-m", "trioetcd"]
SECONDS_MAX = 60
RESTORE_INPUT = "trioetcd utl snapshot restore /dev/stdin --data-dir restored"
OWN_LEASE = "trioetcd lease timetolive ${ETCD_LOCK_KEY#z/}"
BACK_UP = (
    "timeout 100 trioetcd backup run b & until trioetcd backup restore b s >&2; do kill -0 $!; sleep 1; done; "
    "kill $!; wait"
)


def bash(script: str, folder: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "ETCDCTL_COMMAND_TIMEOUT": "1m"}
    return subprocess.run(
        ["bash", "-eo", "pipefail", "-c", script],
        env=environment | variables,
        cwd=folder,
        input="",
        capture_output=True,
        text=True,
        timeout=2 * SECONDS_MAX,
        check=False,
    )


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize(
    ("script", "status", "output"),
    [
        ("""trioetcd import <(echo '{"key": "a", "value": "b"}'); trioetcd get a""", 0, "a\nb\n"),
        ("""echo '{"key": "c", "value": "d"}' | trioetcd import /dev/stdin; trioetcd get c""", 0, "c\nd\n"),
        ("""trioetcd import <(printf '{"key": "e", "value": "f"}\\nbad\\n') || trioetcd get e""", 0, ""),
        (f"trioetcd snapshot save /dev/stdout | {RESTORE_INPUT}", 0, ""),
        (f"trioetcd snapshot save - > s; trioetcd utl export s - | {RESTORE_INPUT}; ls", 0, "restored\ns\n"),
        ("timeout 30 trioetcd snapshot save - --every 1s", 128, ""),
        (f"trioetcd snapshot save s >&2; trioetcd utl export s /dev/stdout | {RESTORE_INPUT}", 0, ""),
        (f"{BACK_UP}; trioetcd backup restore b /dev/stdout | {RESTORE_INPUT}", 0, ""),
        (f'{BACK_UP}; (b=$PWD/b; cd /proc; trioetcd backup restore "$b" -) | {RESTORE_INPUT}', 0, ""),  # read-only
        ("trioetcd lock l cat <(echo inherited)", 0, "inherited\n"),
        ("trioetcd lock l sh -c 'kill -KILL $$'", 137, ""),
        ("echo nonsense | trioetcd watch --interactive", 3, ""),
        ("echo 'watch a b --prefix' | trioetcd watch --interactive", 3, ""),
        ("trioetcd put k v > /dev/full", 6, ""),
        ("trioetcd lock full > /dev/full", 6, ""),
        ("""echo '{"key": "k", "value_base64": "\\u2026"}' | trioetcd import""", 3, ""),
        ("trioetcd put p1 v; trioetcd del p --prefix --prefix=false", 0, "OK\n0\n"),
        ("trioetcd put h v; ETCDCTL_HEX=true trioetcd get h --hex=false", 0, "OK\nh\nv\n"),
        ("trioetcd put m v --dial-timeout=0; trioetcd get m --max-mod-rev=-1 --max-create-rev=-1", 0, "OK\nm\nv\n"),
        (f"trioetcd lock --ttl=0 z sh -c '{OWN_LEASE}' | grep -o 'TTL(60s)'", 0, "TTL(60s)\n"),
        ("trioetcd put closed v >&-; trioetcd get closed", 0, "closed\nv\n"),
        ("trioetcd txn <&-", 3, ""),
        (r"""printf '\nput q "a b\n\n\n' | trioetcd txn""", 3, ""),
        (r"""printf "\ndel 'q b\n\n\n" | trioetcd txn""", 3, ""),
        (r"""printf '\nput q 5"\n\n\n' | trioetcd txn >&2; trioetcd get q""", 0, 'q\n5"\n'),
        ("""echo 'watch "q b' | timeout 30 trioetcd watch --interactive""", 3, ""),
        ("trioetcd -wfields get missing | tail -1", 0, '"Count" : 0\n'),
        ("""printf '{"key": "l", "value": "\\xe9"}' | LC_ALL=C trioetcd import""", 3, ""),
        ("printf '\\nput t a\u3000b\\n\\n\\n' | trioetcd txn >&2; trioetcd get t", 0, "t\na\u3000b\n"),
        ("echo first > f; trioetcd export --prefix=none /dev/stdout >> f; cat f", 0, "first\n"),
        (f"trioetcd snapshot save s >&2; trioetcd utl export s /dev/stdout > t; {RESTORE_INPUT} < t", 0, ""),
        ("timeout 30 trioetcd snapshot save s --every 0", 128, ""),
    ],
)
def test_client_commands(server: MemoryServer, tmp_path: Path, script: str, status: int, output: str) -> None:
    done = bash(script, tmp_path, ETCDCTL_ENDPOINTS=server.endpoints[0])
    assert (done.returncode, done.stdout) == (status, output), done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize("command", ["snapshot save", "utl export s", "export"])
def test_a_dash_with_a_directory_names_a_file(
    server: MemoryServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    def run(line: str) -> str:
        result = CliRunner().invoke(main, line.split(), env={"ETCDCTL_ENDPOINTS": server.endpoints[0]})
        assert result.exit_code == 0, result.output
        return result.output

    monkeypatch.chdir(tmp_path)
    run("put dash v")
    run("snapshot save s")
    run(f"{command} ./-")
    assert b"dash" in Path("-").read_bytes()
    if command == "export":
        assert "imported 0 keys" not in run("import ./-")


def test_an_export_to_a_named_pipe_fails_if_its_reader_has_gone(server: MemoryServer, tmp_path: Path) -> None:
    with server.connect() as client:
        client.put("large", bytes(500_000))
    done = bash("trioetcd export >(head -c 1)", tmp_path, ETCDCTL_ENDPOINTS=server.endpoints[0])
    assert (done.returncode, "Broken pipe" in done.stderr) == (1, True)


@pytest.mark.parametrize(
    "command",
    [
        "utl snapshot status {}",
        "utl hashkv {}",
        "utl snapshot restore {} --data-dir data",
        "utl import {} --data-dir data",
        "utl export {} exported",
        "standby init {} --data-dir data",
        "snapshot status {}",
        "snapshot restore {} --data-dir data --endpoints 127.0.0.1:1",
    ],
)
def test_a_snapshot_from_a_pipe_gives_the_same_result_as_the_file(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    def result(source: object, name: str) -> tuple[int, str, list[str]]:
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)
        done = CliRunner().invoke(main, command.format(source).split())
        return done.exit_code, done.stdout, sorted(path.name for path in Path().iterdir())

    expected = result(file, "from-file")
    assert expected[0] == 0 or "import" in command or "standby" in command  # these read only etcd's format
    with subprocess.Popen(["cat", file], stdout=subprocess.PIPE) as cat:
        assert result(f"/dev/fd/{cat.stdout.fileno()}", "from-pipe") == expected


def test_certificates_and_the_configuration_can_come_from_pipes(tmp_path: Path) -> None:
    member, files = lone_member("trioetcd", tmp_path), Certificates(tmp_path)
    files.secure([member])
    pair = f"--cert <(cat {files.certificate}) --key <(cat {files.key})"
    script = f"""
        trioetcd endpoint health --cluster --cacert <(cat {files.ca}) {pair}
        trioetcd endpoint health --cluster --insecure-skip-tls-verify {pair}
        trioetcd config show --config-file <(echo 'name: piped') | grep piped
        own="--source-endpoints $ETCDCTL_ENDPOINTS --source-cert {files.certificate} --source-key {files.key}"
        trioetcd standby unfence --cacert <(cat {files.ca}) {pair} $own 2> error || cat error >&2
        grep 'not a standby' error
    """
    with running(member):
        done = bash(script, tmp_path, ETCDCTL_ENDPOINTS=member.client_url)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("line", ["lock {} true", "lock {}", "elect {} value"])
def test_a_signal_while_waiting_for_a_turn_is_not_success(server: MemoryServer, line: str) -> None:
    name = line.replace(" ", "-")
    with server.connect() as client:
        holder = client.lease_grant(600).ID
        client.put(f"{name}/{holder:x}", "", lease=holder)
        command = [*PROGRAM, f"--endpoints={server.endpoints[0]}", *line.format(name).split()]
        with subprocess.Popen(command) as waiter:
            try:
                wait_for(
                    lambda: client.get(f"{name}/", prefix=True).count == 2 or None, "a waiter", seconds_max=SECONDS_MAX
                )
            finally:
                waiter.send_signal(signal.SIGTERM)
            assert waiter.wait(SECONDS_MAX) == 5


def test_a_signal_that_stops_the_locked_command_is_not_success(server: MemoryServer, tmp_path: Path) -> None:
    done = bash("trioetcd lock l sh -c 'kill $PPID; exec sleep 50'", tmp_path, ETCDCTL_ENDPOINTS=server.endpoints[0])
    assert (done.returncode, done.stderr) == (5, "Error: interrupted\n")


@pytest.mark.parametrize("arguments", ["missing", "missing/data", "empty", "locked", "data --no-such-flag"])
def test_check_exits_with_1_only_for_damage(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("empty").mkdir()
    for name in ("data", "locked"):
        assert CliRunner().invoke(main, ["utl", "snapshot", "restore", str(file), "--data-dir", name]).exit_code == 0
    with OsFileSystem().lock(tmp_path / "locked"):
        assert CliRunner().invoke(main, ["check", *arguments.split()]).exit_code == 2


def test_changing_the_password_of_a_user_without_one_fails() -> None:
    with MemoryServer() as server:

        def run(line: str, password: str = "") -> tuple[int, str]:
            done = CliRunner().invoke(main, [f"--endpoints={server.endpoints[0]}", *line.split()], input=password)
            return done.exit_code, done.output

        for line in ("user add root:old", "user add app --no-password", "auth enable"):
            assert run(line)[0] == 0
        status, output = run("--user=root:old user passwd app --interactive=false", "new\n")
        assert (status, "Password updated" in output, "was added with --no-password" in output) == (1, False, True)
        for line in ("user delete app", "user add app:first"):  # the remedy
            assert run(f"--user=root:old {line}")[0] == 0
        for name in ("app", "root"):
            assert run(f"--user=root:old user passwd {name} --interactive=false", "new\n") == (0, "Password updated\n")


def test_q_quits_top_and_restores_the_terminal(server: MemoryServer) -> None:
    screen, terminal = pty.openpty()
    before = termios.tcgetattr(terminal)
    command = [*PROGRAM, "top", f"--endpoints={server.endpoints[0]}", "--interval=1h"]
    with subprocess.Popen(command, stdin=terminal, stdout=terminal) as top:
        try:
            assert os.read(screen, 8) == b"\x1b[?1049h"
            os.write(screen, b"xq")
            assert top.wait(SECONDS_MAX) == 0
            assert termios.tcgetattr(terminal) == before
        finally:
            top.kill()
            os.close(screen)
            os.close(terminal)


def test_a_value_can_follow_the_password_on_standard_input(tmp_path: Path) -> None:
    with MemoryServer(auth=True) as server, server.connect() as client:
        user, password = server.credentials
        (tmp_path / "input").write_text(f"{password}\n{'v' * 20_000}")
        done = bash(f"trioetcd put k --user {user} < input", tmp_path, ETCDCTL_ENDPOINTS=server.endpoints[0])
        assert done.stdout == "OK\n", done.stderr
        assert client.get_value("k") == b"v" * 20_000


def test_ctrl_c_ends_an_interactive_watch_that_waits_for_input(server: MemoryServer) -> None:
    line = ["env", "--default-signal=INT", *PROGRAM, "watch", "-i", f"--endpoints={server.endpoints[0]}"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with server.connect() as client, subprocess.Popen(line, text=True, **pipes) as process:
        print(f"watch w --rev {client.put('w', 'v').header.revision}", file=process.stdin, flush=True)
        assert process.stdout.readline() == "PUT\n"
        process.send_signal(signal.SIGINT)
        assert (process.wait(20), process.stderr.read()) == (5, "")


@pytest.mark.parametrize("command", ["snapshot save", "export"])
def test_sigterm_leaves_no_partial_file_behind(tmp_path: Path, command: str) -> None:
    waits = (
        "import sys, trio; from trioetcd.cli import main; from trioetcd.cli.ctl import export_import, snapshot; "
        "export_import.export_keys = snapshot._receive = lambda *_, **__: trio.sleep_forever(); main(sys.argv[1:])"
    )
    with MemoryServer() as server:
        line = [sys.executable, "-c", waits, *command.split(), tmp_path / "file", f"--endpoints={server.endpoints[0]}"]
        with subprocess.Popen(line) as process:
            try:
                wait_for(lambda: [*tmp_path.iterdir()] or None, "the partial file", seconds_max=SECONDS_MAX)
            finally:
                process.terminate()
    assert (process.returncode, [*tmp_path.iterdir()]) == (-signal.SIGTERM, [])


def test_snapshots_dated_in_the_future_do_not_displace_new_ones(server: MemoryServer, tmp_path: Path) -> None:
    past, future = ([tmp_path / f"a-{year}010{day}T000000Z.snap" for day in (1, 2)] for year in (2001, 2999))
    for file in (*past, *future):
        file.touch()
    line = [*PROGRAM, "snapshot", "save", tmp_path / "a.snap", "--every=1h", "--keep=2"]
    with subprocess.Popen([*line, f"--endpoints={server.endpoints[0]}"], stdout=subprocess.PIPE, text=True) as process:
        try:
            saved = Path(process.stdout.readline().split()[-1])
            wait_for(lambda: not past[0].exists() or None, "the cleanup", seconds_max=SECONDS_MAX)
        finally:
            process.send_signal(signal.SIGTERM)
    assert sorted(tmp_path.iterdir()) == [past[1], saved, *future]


@pytest.mark.parametrize("flags", ["--cert=only", "--user=root"])
def test_join_reports_wrong_connection_flags_without_a_traceback(tmp_path: Path, flags: str) -> None:
    done = bash(f"trioetcd join http://127.0.0.1:1 {flags}", tmp_path)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1), done.stderr


def test_a_server_flag_may_have_the_name_of_a_command_as_its_value() -> None:
    assert "'x' is not a 64-bit integer" in CliRunner().invoke(main, ["--name", "standby", "--max-wals", "x"]).stderr
