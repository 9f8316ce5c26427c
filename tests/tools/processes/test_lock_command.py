"""`lock NAME COMMAND`: every process of the command runs under the lock, and flags reach the right program."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.harness.calls import wait_for
from trioetcd.cli import main
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.process

SECONDS_MAX = 60
PROGRAM = """
import sys
from trioetcd.cli import main
from trioetcd.tools.processes import locked_command
from trioetcd.util import stop_requests
locked_command._GRACE_SECONDS = stop_requests.REPEAT_SECONDS = 0.2
{}
main(sys.argv[1:])
"""
WITHOUT_PROC = "from trioetcd.tools.processes import descendants; descendants._has_proc = lambda: False"
WITH_TERMINAL = "import fcntl, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0)"
STALLED_START = """
import trio
async def start_and_stall(command, start=trio.lowlevel.open_process, **options):
    process = await start(command, **options)
    if command[0] == "sh":
        await trio.sleep_forever()
    return process
trio.lowlevel.open_process = start_and_stall
"""
"""`lock` never learns that its command has started."""
STEP = """
trap 'trap "" INT TERM; touch cleaning; read _ < finish; touch cleaned; exit' INT TERM
echo $$ > pid; mv pid started
while :; do sleep 0.05; done
"""
"""Its cleanup lasts until the test writes to the pipe `finish`."""


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer() as server:
        yield server


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("step").write_text(STEP)
    os.mkfifo("finish")


def until(condition: Callable[[], object], what: str) -> None:
    wait_for(lambda: condition() or None, what, seconds_max=SECONDS_MAX)


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def holders(server: MemoryServer) -> list[int]:
    with server.connect() as client:
        return [pair.lease for pair in client.get(f"{Path.cwd().name}/", prefix=True).kvs]


@contextmanager
def locked(
    server: MemoryServer, script: str, *, setup: str = "", ttl: int = 10, **options: object
) -> Iterator[subprocess.Popen[str]]:
    """Run a script under a lock until its step has started."""
    line = [sys.executable, "-c", PROGRAM.format(setup), f"--endpoints={server.endpoints[0]}", "lock", Path.cwd().name]
    with (
        Path("errors").open("w") as errors,
        subprocess.Popen(
            [*line, f"--ttl={ttl}", "sh", "-c", script], start_new_session=True, **{"stderr": errors} | options
        ) as process,
    ):
        try:
            until(lambda: Path("started").exists() or process.poll() is not None, "the step")
            assert Path("started").exists(), Path("errors").read_text()
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            if Path("started").exists() and is_running(step()):
                os.kill(step(), signal.SIGKILL)


def step() -> int:
    return int(Path("started").read_text())


def wait_for_notice() -> None:
    until(lambda: "keeping the lock until" in Path("errors").read_text(), "the notice")


@pytest.mark.parametrize(
    ("script", "setup", "number"),
    [
        pytest.param("sh step; touch next", "", signal.SIGTERM, id="step"),
        pytest.param("(setsid sh step &); sleep 100", "", signal.SIGHUP, id="orphan"),
        pytest.param("sh step; touch next", WITHOUT_PROC, signal.SIGINT, id="ps"),
    ],
)
def test_a_signal_reaches_the_current_step_and_the_lock_outlasts_its_cleanup(
    server: MemoryServer, script: str, setup: str, number: int
) -> None:
    with locked(server, script, setup=setup) as process:
        process.send_signal(number)
        wait_for_notice()
        assert len(holders(server)) == 1
        Path("finish").write_text("\n")
        assert process.wait(SECONDS_MAX) == 5
    assert (Path("cleaned").exists(), Path("next").exists(), holders(server)) == (True, False, [])
    assert "Warning" not in Path("errors").read_text()


def test_the_lease_is_renewed_during_the_cleanup(server: MemoryServer) -> None:
    with locked(server, "sh step; true") as process, server.connect() as client:
        process.terminate()
        wait_for_notice()
        (lease,) = holders(server)
        seen = [client.lease_time_to_live(lease).TTL]
        until(lambda: seen.append(client.lease_time_to_live(lease).TTL) or seen[-1] > seen[-2], "a renewal")


def test_another_signal_after_the_notice_kills_the_processes(server: MemoryServer) -> None:
    with locked(server, "sh step; true") as process:
        process.terminate()
        wait_for_notice()
        process.terminate()
        assert (process.wait(SECONDS_MAX), is_running(step()), holders(server)) == (5, False, [])


@pytest.mark.parametrize("is_stopping", [False, True])
def test_no_step_outlives_a_lost_lease(server: MemoryServer, *, is_stopping: bool) -> None:
    with locked(server, "sh step; true") as process, server.connect() as client:
        if is_stopping:
            process.terminate()
            wait_for_notice()
        client.lease_revoke(*holders(server))
        assert (process.wait(SECONDS_MAX), is_running(step())) == (1, False)
    assert Path("errors").read_text().endswith("Error: session expired\n")


@pytest.mark.parametrize(
    ("script", "setup"),
    [
        pytest.param("sh step; touch next", "", id="step"),
        pytest.param("(setsid sh step &); sleep 100", "", id="orphan"),
        pytest.param("exec env -i PATH=$PATH sh -c 'sh step; touch next'", "", id="env"),
        pytest.param("exec env -i PATH=$PATH sh -c 'sh step; touch next'", STALLED_START, id="env-at-start"),
        pytest.param("sh step; touch next", WITHOUT_PROC, id="ps"),
    ],
)
def test_no_step_outlives_a_killed_lock(server: MemoryServer, script: str, setup: str) -> None:
    """The step gets SIGTERM, and then SIGKILL because its cleanup never ends."""
    with locked(server, script, setup=setup) as process:
        process.kill()
        until(lambda: not is_running(step()), "the end of the step")
    assert not Path("next").exists()


DEAD_GUARD = """
from trioetcd.tools.processes import guard
async def start_and_kill(start=guard._start):
    process = await start()
    process.kill()
    await process.wait()
    return process
guard._start = start_and_kill
"""


def test_a_command_runs_with_the_default_sigpipe_although_the_guard_has_died(server: MemoryServer) -> None:
    line = [sys.executable, "-c", PROGRAM.format(DEAD_GUARD), f"--endpoints={server.endpoints[0]}", "lock", "l"]
    done = subprocess.run([*line, "sh", "-c", "touch ran; kill -PIPE $$"], check=False, timeout=SECONDS_MAX)
    assert (Path("ran").exists(), done.returncode) == (True, 128 + signal.SIGPIPE)


def test_a_killed_lock_lets_its_step_clean_up(server: MemoryServer) -> None:
    with locked(server, "sh step; true", setup="locked_command._GRACE_SECONDS = 60", ttl=600) as process:
        process.kill()
        until(Path("cleaning").exists, "the cleanup")
        Path("finish").write_text("\n")
        until(lambda: not is_running(step()), "the end of the step")
    assert Path("cleaned").exists()


def test_the_ttl_limits_the_cleanup_after_a_kill(server: MemoryServer) -> None:
    with locked(server, "sh step; true", setup="locked_command._GRACE_SECONDS = 3600", ttl=9) as process:
        process.kill()
        until(lambda: not is_running(step()), "the end of the step")


def test_a_kill_during_the_cleanup_also_ends_an_orphan_that_has_no_environment(server: MemoryServer) -> None:
    """`timeout --kill-after` sends these two signals."""
    with locked(server, "env -i PATH=$PATH sh step; true") as process:
        process.terminate()
        wait_for_notice()
        process.kill()
        until(lambda: not is_running(step()), "the end of the step")


def test_the_lock_outlasts_the_step_of_a_script_that_was_killed(server: MemoryServer) -> None:
    with locked(server, "echo $$ > shell; sh step; true") as process:
        os.kill(int(Path("shell").read_text()), signal.SIGKILL)
        wait_for_notice()
        assert len(holders(server)) == 1
        Path("finish").write_text("\n")
        assert process.wait(SECONDS_MAX) == 137


def test_a_command_that_exits_normally_may_leave_a_daemon_behind(server: MemoryServer) -> None:
    with locked(server, "sh step & until test -e started; do sleep 0.05; done; exit 7") as process:
        assert (process.wait(SECONDS_MAX), is_running(step()), Path("cleaning").exists()) == (7, True, False)


def test_orphans_do_not_remain_as_zombies(server: MemoryServer) -> None:
    with locked(server, "(true & echo $! > orphan); sh step"):
        until(lambda: not Path("/proc", Path("orphan").read_text().strip()).exists(), "the orphan's removal")


def test_a_command_reads_the_terminal_and_ctrl_c_is_not_sent_twice(server: MemoryServer) -> None:
    """A second signal would end the steps of the cleanup. A background job ignores Ctrl-C, so it needs one."""
    script = "sleep 100 & read word < /dev/tty; echo $word > typed; trap 'touch twice' TERM; trap : INT; sh step"
    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"hello\n")
    try:
        with locked(server, script, setup=WITH_TERMINAL, stdin=terminal) as process:
            os.write(keyboard, b"\x03")
            wait_for_notice()
            Path("finish").write_text("\n")
            assert process.wait(SECONDS_MAX) == 5
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert (Path("typed").read_text(), Path("cleaned").exists(), Path("twice").exists()) == ("hello\n", True, False)


def test_a_command_leaves_the_standard_input_to_the_caller(server: MemoryServer) -> None:
    """As with etcdctl, `while read host; do trioetcd lock NAME ssh "$host" ...; done < hosts` visits every host."""
    Path("hosts").write_text("a\nb\n")
    with Path("hosts").open() as hosts, locked(server, "cat > taken; sh step", stdin=hosts):
        assert (Path("taken").read_text(), hosts.read()) == ("", "a\nb\n")


def test_a_cleanup_continues_if_the_notice_cannot_be_written(server: MemoryServer) -> None:
    """Ctrl-C also ends the `tee` of `2>&1 | tee log`, and a hangup takes the terminal away."""
    with locked(server, "exec 2> /dev/null; sh step; true", stderr=subprocess.PIPE) as process:
        process.stderr.close()
        process.terminate()
        with server.connect() as client:
            (lease,) = holders(server)
            seen = [client.lease_time_to_live(lease).TTL]
            until(
                lambda: seen.append(client.lease_time_to_live(lease).TTL) or not 0 <= seen[-1] <= seen[-2], "a renewal"
            )
        assert is_running(step())
        Path("finish").write_text("\n")
        assert process.wait(SECONDS_MAX) != 0


@pytest.mark.parametrize(
    ("program", "words", "arguments"),
    [
        ("etcdctl", "l sh record a --ttl=30 --endpoints={}", "a"),
        ("etcdctl", "l --endpoints={} -- sh record --ttl=30", "--ttl=30"),
        ("trioetcd", "--endpoints={} l -- sh record --password=secret", "--password=secret"),
        ("trioetcd", "--endpoints={} l sh record -w --other --help", "-w --other --help"),
        ("trioetcd", "--endpoints={} l sh record --limit web", "--limit web"),
    ],
)
def test_a_flag_after_the_command(server: MemoryServer, program: str, words: str, arguments: str) -> None:
    Path("record").write_text('echo "$@" > arguments')
    line = ["lock", *words.format(server.endpoints[0]).split()]
    with MemoryServer() as other, other.connect() as client:
        done = CliRunner().invoke(main, line, prog_name=program, env={"ETCDCTL_ENDPOINTS": other.endpoints[0]})
        assert (done.exit_code, client.get("k").header.revision) == (0, 1), done.output
    assert Path("arguments").read_text() == f"{arguments}\n"
    assert done.stderr == ""


@pytest.mark.parametrize("flag", ["--endpoints=secret:2379", "--password secret", "--ttl=30"])
def test_a_flag_of_lock_after_the_command_is_refused(server: MemoryServer, flag: str) -> None:
    Path("record").write_text("touch ran")
    line = ["lock", "l", "sh", "record", *flag.split()]
    done = CliRunner().invoke(main, line, env={"ETCDCTL_ENDPOINTS": server.endpoints[0]})
    assert (done.exit_code, Path("ran").exists(), "secret" in done.stderr) == (128, False, False)
    assert "move it before sh, or put -- before sh" in done.stderr


def test_a_failure_is_reported_although_the_caller_ignores_sigchld(server: MemoryServer) -> None:
    """The setting is inherited, and makes the kernel discard the exit codes of children."""
    program = PROGRAM.format("import signal; signal.signal(signal.SIGCHLD, signal.SIG_IGN)")
    line = [sys.executable, "-c", program, f"--endpoints={server.endpoints[0]}", "lock", "l", "sh", "-c", "exit 7"]
    assert subprocess.run(line, check=False, timeout=SECONDS_MAX).returncode == 7


INTERRUPTED_SEARCH = """
import os, signal
from trioetcd.tools.processes import descendants
def interrupted(read=descendants._read_table):
    descendants._read_table = read
    os.killpg(0, signal.SIGINT)
    return read()
descendants._read_table = interrupted
"""


def test_ctrl_c_just_before_the_command_starts_is_not_lost(server: MemoryServer) -> None:
    line = [sys.executable, "-c", PROGRAM.format(INTERRUPTED_SEARCH), f"--endpoints={server.endpoints[0]}", "lock", "l"]
    done = subprocess.run(
        [*line, "sh", "-c", "sleep 5; touch finished"], check=False, start_new_session=True, timeout=SECONDS_MAX
    )
    assert (done.returncode, Path("finished").exists()) == (5, False)


@pytest.mark.parametrize(
    ("script", "code"),
    [
        ("trap 'trap \"\" TERM; kill 0' EXIT; JOB; exit 7", 7),
        ("trap exit INT TERM; trap 'kill 0' EXIT; JOB", 0),
        ("trap 'kill 0' EXIT; JOB", 143),  # the shell kills itself too, as it does without a lock
    ],
)
def test_a_script_that_ends_its_jobs_with_kill_0_keeps_its_exit_code(
    server: MemoryServer, script: str, code: int
) -> None:
    line = [sys.executable, "-c", PROGRAM.format(""), f"--endpoints={server.endpoints[0]}", "lock", Path.cwd().name]
    # Until the job has reset the traps that it inherits, it can miss the signal.
    script = script.replace("JOB", "(echo > finish; exec sleep 100) & read _ < finish")
    done = subprocess.run([*line, "sh", "-c", script], check=False, start_new_session=True, timeout=SECONDS_MAX)
    assert (done.returncode, holders(server)) == (code, [])


def test_a_command_outside_the_signalled_group_is_reported_as_interrupted(server: MemoryServer) -> None:
    """`timeout` leaves the group like this. Only `lock` stops such a command, so its code is not its result."""
    Path("step").write_text("trap 'exit 0' TERM; echo $$ > pid; mv pid started; while :; do sleep 0.05; done")
    with locked(server, "exec setsid sh step") as process:
        os.killpg(process.pid, signal.SIGTERM)
        assert (process.wait(SECONDS_MAX), holders(server)) == (5, [])
