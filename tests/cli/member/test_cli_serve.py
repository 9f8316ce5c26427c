import errno
import gc
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from click.testing import CliRunner

from trioetcd.cli import main
from trioetcd.cli.member.serve import serve_member
from trioetcd.config import ConfigError, MemberConfig, StartRefused
from trioetcd.raft import LogLost
from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.util.gc_tuning import THRESHOLDS


@pytest.fixture(autouse=True)
def keep_garbage_collector() -> Iterator[None]:
    thresholds, callbacks = gc.get_threshold(), gc.callbacks.copy()
    yield
    gc.callbacks[:] = callbacks  # the server's callback would restore its thresholds after the next full collection
    gc.unfreeze()
    gc.set_threshold(*thresholds)


class FakeMember:
    """Records its configuration, and optionally raises an exception before or after startup."""

    def __init__(self, *, before: BaseException | None = None, after: BaseException | None = None) -> None:
        self.before, self.after = before, after
        self.config: MemberConfig | None = None

    async def __call__(
        self, config: MemberConfig, *, log: Any, stop: trio.Event, task_status: trio.TaskStatus[None], **_: object
    ) -> None:
        self.config = config
        if self.before is not None:
            raise self.before
        task_status.started()
        if self.after is not None:
            raise self.after
        os.kill(os.getpid(), signal.SIGTERM)
        await stop.wait()


def test_serve_calls_gc_freeze_and_sets_the_gc_thresholds() -> None:
    gc.unfreeze()  # other tests may already have frozen objects
    assert serve_member({}, {}, run=FakeMember()) == 0
    assert gc.get_freeze_count() > 10_000
    assert gc.get_threshold() == THRESHOLDS


def log_of(capfd: pytest.CaptureFixture[str]) -> list[dict[str, Any]]:
    return [json.loads(line) for line in capfd.readouterr().err.splitlines()]


def test_a_signal_stops_the_member_gracefully(capfd: pytest.CaptureFixture[str]) -> None:
    member = FakeMember()
    assert serve_member({"name": "m1"}, {"ETCD_NAME": "other"}, run=member) == 0
    assert member.config is not None
    assert member.config.name == "m1"
    messages = {event["msg"]: event for event in log_of(capfd)}
    assert messages["--name=m1 overrides ETCD_NAME=other"]["level"] == "warn"
    assert messages["starting an etcd-compatible member"]["flags"] == {"name": "m1"}
    assert messages["received signal; shutting down"]["signal"] == "SIGTERM"
    assert "stopped" in messages


def test_serve_sets_an_owner_only_umask() -> None:
    serve_member({}, {}, run=FakeMember())
    assert os.umask(0o077) == 0o077


@pytest.mark.parametrize(
    "failure",
    [
        StartRefused("the directory is foreign"),
        ConfigError("the directory is foreign"),
        ExceptionGroup("tree", [ExceptionGroup("consensus", [StartRefused("the directory is foreign")])]),
    ],
)
def test_a_known_startup_failure_prints_a_one_line_error(failure: Exception, capfd: pytest.CaptureFixture[str]) -> None:
    assert serve_member({"log-level": "error"}, {}, run=FakeMember(before=failure)) == 1
    event, printed = capfd.readouterr().err.splitlines()
    assert (json.loads(event)["level"], json.loads(event)["reason"]) == ("fatal", "the directory is foreign")
    assert printed == "trioetcd: the directory is foreign"


def test_a_port_in_use_prints_a_one_line_error(capfd: pytest.CaptureFixture[str]) -> None:
    taken = OSError(errno.EADDRINUSE, "Address already in use")
    assert serve_member({"log-level": "error"}, {}, run=FakeMember(before=taken)) == 1
    assert "Address already in use" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("failure", "advice"),
    [
        (DiskFailure(Path("wal"), "writing", OSError(errno.ENOSPC, "No space left on device")), "free some space"),
        (LogLost("the log lacks entries"), "`trioetcd member replace m1 http://localhost:2380 "),
    ],
)
def test_a_fatal_disk_error_suggests_a_remedy(
    failure: Exception, advice: str, capfd: pytest.CaptureFixture[str]
) -> None:
    assert serve_member({"name": "m1", "log-level": "error"}, {}, run=FakeMember(after=failure)) == 1
    event, cause, *steps = capfd.readouterr().err.splitlines()
    assert json.loads(event)["msg"] == "the member exited with an error"
    assert json.loads(event)["reason"].startswith(cause.removeprefix("trioetcd: "))
    assert advice in json.loads(event)["reason"]
    assert advice.strip("`") in "\n".join(steps).lower()


@pytest.mark.parametrize(
    "member",
    [
        FakeMember(before=RuntimeError("a broken invariant")),
        FakeMember(before=ExceptionGroup("both", [StartRefused("x"), RuntimeError("a broken invariant")])),
        FakeMember(after=OSError(errno.ENOSPC, "No space left on device")),
    ],
)
def test_an_unexpected_error_is_logged_with_its_traceback(member: FakeMember, tmp_path: Path) -> None:
    log = tmp_path / "log"
    with pytest.raises(BaseExceptionGroup):
        serve_member({"log-level": "error", "log-outputs": str(log)}, {}, run=member)
    event = json.loads(log.read_text())
    assert (event["level"], event["msg"]) == ("fatal", "the member failed")
    assert "Traceback" in event["exception"]


def test_startup_fails_with_too_few_file_descriptors(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("trioetcd.cli.member.serve.descriptor_limit", lambda: 149)
    assert serve_member({}, {}, run=FakeMember()) == 1
    assert "open file limit is 149" in capfd.readouterr().err


def test_a_tls_file_of_discovery_can_be_a_pipe(monkeypatch: pytest.MonkeyPatch) -> None:
    async def discover(config: Any, **_: object) -> None:
        raise StartRefused(" ".join(config.discovery.authorities.read_text() for _ in range(2)))

    monkeypatch.setattr("trioetcd.startup.discovery.first_start.discover", discover)
    reading, writing = os.pipe()
    os.write(writing, b"PEM")
    os.close(writing)
    flags = ["--discovery-token=t", "--discovery-endpoints=127.0.0.1:1", f"--discovery-cacert=/dev/fd/{reading}"]
    result = CliRunner().invoke(main, ["serve", *flags])
    os.close(reading)
    assert "trioetcd: PEM PEM" in result.output


@pytest.fixture
def invoke(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Run the command with a member that exits immediately. The result's `.config` is the member's configuration."""
    member = FakeMember()
    monkeypatch.setattr("trioetcd.cli.member.serve.run_production_member", member)  # the command's only seam
    runner = CliRunner()
    for variable in [name for name in os.environ if name.startswith(("ETCD_", "TRIOETCD_"))]:
        monkeypatch.delenv(variable)

    def run(*arguments: str) -> Any:
        result = runner.invoke(main, ["serve", *arguments])
        result.config = member.config  # type: ignore[attr-defined] # inspected by tests
        return result

    run.member = member  # type: ignore[attr-defined] # inspected by tests
    return run


@pytest.mark.parametrize(
    "arguments",
    [
        ("--name", "m1", "--max-wals", "7", "--pre-vote=false"),
        ("-name", "m1", "-max-wals", "7", "-pre-vote=false"),
        ("--name=m1", "-max-wals=7", "--pre-vote", "--pre-vote=f"),
    ],
)
def test_flags_accept_one_or_two_dashes_and_an_optional_equals_sign(invoke: Any, arguments: tuple[str, ...]) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 0
    assert (result.config.name, result.config.max_wals, result.config.pre_vote) == ("m1", 7, False)


def test_a_boolean_flag_without_a_value_is_true(invoke: Any) -> None:
    assert invoke("--pre-vote").config.pre_vote is True


@pytest.mark.parametrize(
    "arguments",
    [
        ("--nosuch", "1"),
        ("-nosuch",),
        ("stray",),
        ("--heartbeat-interval", "x"),
        ("--listen-peer-urls", "foo"),
        ("--initial-cluster-state", "maybe"),
        ("--name",),
    ],
)
def test_an_unparsable_command_line_exits_2_with_usage(invoke: Any, arguments: tuple[str, ...]) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 2
    assert "Usage: " in result.output


@pytest.mark.parametrize(
    "arguments",
    [
        ("--cert-file", "c"),
        ("--tls-max-version", "TLS1.1"),
        ("--config-file", "f"),
        ("--listen-peer-urls", "https://[::]:1"),
        ("--election-timeout", "200"),
        ("--listen-client-urls", "http://127.0.0.1:1"),
    ],
)
def test_an_invalid_configuration_exits_1_with_a_one_line_error(invoke: Any, arguments: tuple[str, ...]) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 1
    assert result.output.startswith("trioetcd: ")
    assert arguments[0] in result.output
    assert result.output.count("\n") == 1


def test_server_flags_without_a_subcommand_start_a_member(invoke: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the program name has to change in a unit file written for etcd."""
    assert invoke("--max-wals=7").config.max_wals == 7
    for arguments in (["--max-wals=8"], ["-max-wals", "8", "--debug=false"]):
        assert CliRunner().invoke(main, arguments).exit_code == 0
        assert invoke.member.config.max_wals == 8
    monkeypatch.setenv("NOTIFY_SOCKET", "")
    assert CliRunner().invoke(main, []).exit_code == 0
    assert invoke.member.config == MemberConfig()
    assert CliRunner().invoke(main, ["--nosuch"]).exit_code == 2
    assert CliRunner().invoke(main, ["--max-wals=8", "get", "a"]).exit_code == 1, (
        "an unknown client flag must exit 1, as in etcdctl"
    )


def test_all_invalid_flags_are_reported_together(invoke: Any) -> None:
    result = invoke("--max-wals", "x", "--discovery", "http://a", "--snapshot-count=-1", "--election-timeout=200")
    assert result.exit_code == 2
    assert [line.partition(" ")[2][:20] for line in result.output.splitlines()[1:]] == [
        "--max-wals: 'x' is n",
        "--discovery=http://a",
        "--election-timeout[2",
        "--snapshot-count=-1 ",
    ]


def test_unknown_flags_and_invalid_flag_values_are_reported_together(invoke: Any) -> None:
    result = invoke("-nmae", "m1", "--enable-ui", "--max-wals", "-1", "--heartbeat=5", "--snapshot-count=x", "--bogus")
    assert result.exit_code == 2
    assert result.output.partition("Error: ")[2].splitlines() == [
        "unknown flag -nmae; did you mean --name?",
        "unknown flag --heartbeat; did you mean --heartbeat-interval?",
        "unknown flag --bogus",
        "--snapshot-count: 'x' is not a 64-bit integer",
        "--max-wals=-1 is too small; expected 0 or more",
    ]


def test_help_lists_supported_flags_and_hides_unsupported_flags(invoke: Any) -> None:
    result = invoke("--help")
    assert result.exit_code == 0
    assert "--initial-cluster-token TEXT" in result.output
    assert "--cert-file PATH" in result.output
    assert "--discovery-proxy" not in result.output


@pytest.mark.parametrize("arguments", [["version"], ["--version"], ["serve", "--version"]])
def test_the_version_output_includes_the_compatible_etcd_version(arguments: list[str]) -> None:
    result = CliRunner().invoke(main, arguments)
    assert result.exit_code == 0
    assert "etcd Version: 3.7." in result.output
