"""Key completion uses the same connection options as the command being completed."""

from pathlib import Path

import pytest
from click.shell_completion import ShellComplete, get_completion_class
from click.testing import CliRunner

from tests.harness.certificates import Certificates
from tests.harness.servers import lone_member, running
from trioetcd.cli import main

pytestmark = pytest.mark.process


def completed(*words: str) -> list[str]:
    completer = ShellComplete(main, {}, "trioetcd", "_TRIOETCD_COMPLETE")
    return [item.value for item in completer.get_completions([*words], "k")]


def test_shell_completion_of_keys_works_with_tls_and_credentials(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("trioetcd.cli.ctl.key_completion._SECONDS_MAX", 60)
    monkeypatch.setattr("trioetcd.cli.ctl.settings.prompt_password", pytest.fail)
    server, certificates = lone_member("trioetcd", tmp_path, extra=["--bcrypt-cost=4"]), Certificates(tmp_path)
    certificates.secure([server])
    for name, value in (certificates.variables | {"ENDPOINTS": f"127.0.0.1:{server.client_port}"}).items():
        monkeypatch.setenv(f"ETCDCTL_{name}", value)
    with running(server):
        for line in ("put key value", "user add root:pw", "auth enable"):
            assert CliRunner().invoke(main, line).exit_code == 0
        assert completed("get", "--user=root:pw") == ["key"]
        assert completed("--user=root", "--password=pw", "get") == ["key"]
        assert completed("get", "--user=root") == []
        for invalid in ("--password=wrong", f"--cacert={tmp_path}/missing", "--key=", "--dial-timeout=x"):
            assert completed("get", "--user=root:pw", invalid) == []


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
@pytest.mark.parametrize("line", ["gte", "member lst", "--cacert", "--unknown get", "watch k --"])
def test_a_line_that_does_not_parse_has_no_completions(shell: str, line: str) -> None:
    kind = get_completion_class(shell)
    assert kind is not None
    assert kind(main, {}, "trioetcd", "_TRIOETCD_COMPLETE").get_completions(line.split(), "") == []
