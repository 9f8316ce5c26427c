"""Keys, values and names from a cluster are never interpreted by the user's shell or terminal."""

import os
import pty
import select
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.harness.servers import lone_member, running
from tests.harness.tiers import require
from trioetcd.cli import main

pytestmark = pytest.mark.process

SET_TITLE = "\x1b]0;title\x07\x9b2J"
SET_TITLE_ESCAPED = r"\x1b]0;title\x07\u009b2J"
MEMBER_NAME = f'm$(echo)"{SET_TITLE}'
SYNTAX = "$(touch RAN)`touch RAN`;touch RAN|'\"\\ *?[a]{b,c}!!&>RAN #é"
KEYS = {
    "plain/x$(touch RAN)": "",
    f"syntax/{SYNTAX}": "",
    "tick/x`make-ran`": "",
    "backslash/x\\;make-ran": "",
    "value": SYNTAX,
    "host:a=b c": "",
    "two words/$x": "",
    "line/a\nplain,$(touch RAN)": "",
    "option": "--endpoints=127.0.0.1:1",
    "home": "~",
    f"title/{SET_TITLE}": f"one\n\ttwo{SET_TITLE}",
}
# What the user types before Tab and Enter, and the arguments that the command must receive.
COMPLETIONS = {
    "get plain/": ["get", "plain/x$(touch RAN)"],
    "get syntax/": ["get", f"syntax/{SYNTAX}"],
    "put value ": ["put", "value", SYNTAX],
    "get host:a=": ["get", "host:a=b c"],
    "get two\\ words/": ["get", "two words/$x"],
    "get 'plain/": ["get", "plain/x$(touch RAN)"],
    'get "plain/': ["get", "plain/x$(touch RAN)"],
    "get line/": ["get", "line/"],
    "put option ": ["put", "option"],
    "put home ": ["put", "home"],
    "lease gr": ["lease", "grant"],
}
SHELLS = {
    "bash": (["--norc"], "source ./script"),
    "zsh": (["-f"], "autoload -U compinit; compinit -uD; source ./script"),
    "fish": (["--no-config", "-C", "set fish_autosuggestion_enabled 0"], "source ./script"),
}
# Stands in for the command: completes like the real one, but only records its arguments when it is run.
RECORDER = f"""#!/bin/sh
if [ -n "$_TRIOETCD_COMPLETE$_ETCDCTL_COMPLETE$_ETCDUTL_COMPLETE" ]; then
    exec {shlex.quote(sys.executable)} -c '
import sys
from trioetcd.cli import main
from trioetcd.cli.ctl import key_completion
key_completion._SECONDS_MAX = 60  # the result must not depend on machine load
main(prog_name=sys.argv.pop())' "${{0##*/}}"
fi
printf '%s\\0' "$@" > arguments
echo RECORDED
"""


def ctl(endpoint: str, *arguments: str) -> str:
    result = CliRunner().invoke(main, ["--endpoints", endpoint, *arguments], color=True)
    assert result.exit_code == 0, result.output
    return result.stdout


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    member = lone_member("trioetcd", tmp_path_factory.mktemp("member"))
    cluster = f"{MEMBER_NAME}=http://127.0.0.1:{member.peer_port}"
    member.command = [*member.command, f"--name={MEMBER_NAME}", f"--initial-cluster={cluster}"]
    with running(member):
        address = f"127.0.0.1:{member.client_port}"
        for key, value in KEYS.items():
            ctl(address, "put", "--", key, value)
        ctl(address, "role", "add", SET_TITLE)
        yield address


@contextmanager
def shell_session(shell: str, endpoint: str, folder: Path, name: str = "trioetcd") -> Iterator[int]:
    (folder / name).write_text(RECORDER)
    (folder / name).chmod(0o755)
    (folder / "make-ran").write_text("#!/bin/sh\ntouch RAN\n")
    (folder / "make-ran").chmod(0o755)
    (folder / "script").write_text(CliRunner().invoke(main, ["completion", shell], prog_name=name).stdout)
    (folder / ".local/share/fish/generated_completions").mkdir(parents=True)  # or fish parses every man page
    environment = {
        "PATH": f"{folder}:{os.environ['PATH']}",
        "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
        "HOME": str(folder),
        "TERM": "dumb",
        "LANG": "C.UTF-8",
        "ETCDCTL_ENDPOINTS": endpoint,
    }
    options, setup = SHELLS[shell]
    terminal, device = pty.openpty()
    command = ["setsid", "--ctty", shell, *options, "-i"]
    with subprocess.Popen(command, stdin=device, stdout=device, stderr=device, cwd=folder, env=environment) as process:
        try:
            enter(terminal, f"{setup}; {name}")
            yield terminal
        finally:
            process.kill()
            os.close(device)
            os.close(terminal)


def enter(terminal: int, line: str) -> None:
    os.write(terminal, f"{line}\n".encode())
    shown = b""
    while b"RECORDED" not in shown:
        assert select.select([terminal], [], [], 60)[0], (
            f"the shell did not run {line!r} within 60 s; terminal output: {shown!r}"
        )
        shown += os.read(terminal, 4096)


@pytest.mark.parametrize("shell", SHELLS)
def test_tab_completed_words_reach_the_command_without_shell_expansion(
    shell: str, endpoint: str, tmp_path: Path
) -> None:
    require(shell)
    with shell_session(shell, endpoint, tmp_path) as terminal:
        for typed, expected in COMPLETIONS.items():
            enter(terminal, f"trioetcd {typed}\t")
            assert not (tmp_path / "RAN").exists(), typed
            assert (tmp_path / "arguments").read_text().split("\0")[:-1] == expected


@pytest.mark.parametrize("shell", SHELLS)
@pytest.mark.parametrize(("name", "typed", "word"), [("etcdctl", "get val", "value"), ("etcdutl", "hashk", "hashkv")])
def test_completion_works_under_the_names_of_etcd(
    shell: str, name: str, typed: str, word: str, endpoint: str, tmp_path: Path
) -> None:
    require(shell)
    with shell_session(shell, endpoint, tmp_path, name) as terminal:
        enter(terminal, f"{name} {typed}\t")
    assert (tmp_path / "arguments").read_text().split("\0")[-2] == word


@pytest.mark.parametrize("shell", ["bash", "zsh"])
@pytest.mark.parametrize(("before", "after"), [("`", "`"), ("`true; ", "`"), ('"`true; ', '`"'), ('"$(', ')"')])
def test_a_tab_completed_key_is_not_executed_inside_a_command_substitution(
    shell: str, before: str, after: str, endpoint: str, tmp_path: Path
) -> None:
    require(shell)
    with shell_session(shell, endpoint, tmp_path) as terminal:
        for typed in ("tick/", "backslash/"):
            enter(terminal, f"true {before}trioetcd get {typed}\t{after}; trioetcd")
            assert not (tmp_path / "RAN").exists(), typed


@pytest.mark.parametrize("name", ["trioetcd", "etcdctl"])
def test_keys_are_not_tab_completed_in_shells_that_insert_completions_unquoted(
    name: str, endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Click can also generate a script for PowerShell, which inserts candidates as they are."""
    monkeypatch.setattr("trioetcd.cli.ctl.key_completion._SECONDS_MAX", 60)
    environment = {
        f"_{name.upper()}_COMPLETE": "powershell_complete",
        "COMP_WORDS": f"{name} get plain/",
        "COMP_CWORD": "2",
        "ETCDCTL_ENDPOINTS": endpoint,
    }
    assert "touch" not in CliRunner().invoke(main, prog_name=name, env=environment).stdout


@pytest.mark.parametrize(
    ("shell", "typed", "offered"),
    [("bash", "plain/", ""), ("bash", "val", "plain,value"), ("zsh", "plain/", ""), ("zsh", "val", "plain\nvalue\n_")],
)
def test_completion_scripts_from_older_releases_get_only_words_that_need_no_shell_quoting(
    endpoint: str, shell: str, typed: str, offered: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trioetcd.cli.ctl.key_completion._SECONDS_MAX", 60)
    environment = {
        "_TRIOETCD_COMPLETE": f"{shell}_complete",
        "COMP_WORDS": f"trioetcd\nget\n{typed}",
        "COMP_CWORD": "2",
        "ETCDCTL_ENDPOINTS": endpoint,
    }
    assert CliRunner().invoke(main, prog_name="trioetcd", env=environment).stdout.strip() == offered


@pytest.mark.parametrize("line", ["du title/", "ls title/", "top --once --interval 10ms", "member list -w table"])
def test_tables_escape_control_characters(endpoint: str, line: str) -> None:
    shown = ctl(endpoint, *line.split())
    assert SET_TITLE_ESCAPED in shown
    assert shown.replace("\n", "").isprintable()


@pytest.mark.parametrize(
    "line",
    ["get --prefix title/", "role list", "role list -w json", "member list", "export", "member replace x http://x:1"],
)
def test_control_characters_in_untrusted_text_never_reach_the_terminal(endpoint: str, line: str) -> None:
    terminal, device = pty.openpty()
    with os.fdopen(terminal, "rb", buffering=0) as screen, os.fdopen(device, "wb") as output:
        command = [sys.executable, "-m", "trioetcd", "--endpoints", endpoint, *line.split()]
        subprocess.run(command, stdout=output, stderr=output, timeout=60, check=False)
        shown = screen.read(4096).decode()
    assert "]0;title" in shown
    assert [part for part in ("\x1b]", "\x07", "\x9b") if part in shown] == []


def test_values_written_to_a_pipe_are_not_escaped(endpoint: str) -> None:
    assert ctl(endpoint, "get", "--prefix", "title/", "--print-value-only") == f"one\n\ttwo{SET_TITLE}\n"


def test_member_add_prints_environment_variables_that_a_shell_can_safely_source(endpoint: str) -> None:
    added, _, variables = ctl(endpoint, "member", "add", "b", "--learner", "--peer-urls=http://127.0.0.1:1").split(
        "\n", 2
    )
    ctl(endpoint, "member", "remove", added.split()[1])
    script = f'{variables}printf %s "$ETCD_INITIAL_CLUSTER"'
    assert f"{MEMBER_NAME}=http" in subprocess.check_output(["sh", "-c", script], text=True)
