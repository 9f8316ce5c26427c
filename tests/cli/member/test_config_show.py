"""The output of `trioetcd config show` is a file that reproduces the configuration."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from trioetcd.cli import main
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather


@pytest.fixture(autouse=True)
def no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.environ", {"ETCD_MAX_WALS": "7", "HOME": "/"})


@pytest.mark.parametrize("more", [{}, {"experimental-enable-lease-checkpoint": "true"}])
def test_config_show_output_loads_back_as_the_same_configuration(tmp_path: Path, more: dict[str, str]) -> None:
    flags = {
        **more,
        "name": "Zürich: a #1 'member'",
        "data-dir": "~/dïr with spaces",
        "initial-cluster": "",
        "listen-client-urls": "http://[::1]:2379,unix:///run/x y",
        "advertise-client-urls": "http://[::1]:2379",
        "auth-token": "jwt,sign-method=HS256,priv-key=a\\b",
        "enable-grpc-gateway": "f",
        "corrupt-check-time": "90s",
    }
    result = CliRunner().invoke(main, ["config", "show", *(f"--{name}={text}" for name, text in flags.items())])
    assert result.exit_code == 0, result.output
    file = tmp_path / "shown.yaml"
    file.write_text(result.stdout, encoding="utf-8")
    assert "max-wals: 7  # ETCD_MAX_WALS" in result.stdout
    again = member_config(gather({"config-file": str(file)}, {}))
    assert again == member_config(gather(flags, {"ETCD_MAX_WALS": "7"}))


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("initial-cluster", "default=http://localhost:2380,etcd@b=http://b:2380"),
        ("initial-cluster", "default=http://localhost:2380,b=unix:///run/etcd@b/peer"),
        ("advertise-client-urls", "http://a:2379,unix:///run/etcd@a/client"),
    ],
)
def test_an_at_sign_in_a_name_or_a_socket_path_is_not_taken_for_a_password(name: str, text: str) -> None:
    result = CliRunner().invoke(main, ["config", "show", f"--{name}={text}"])
    assert f'{name}: "{text}"' in result.stdout


def test_config_show_hides_secrets_and_exits_1_on_invalid_settings() -> None:
    result = CliRunner().invoke(main, ["config", "show", "--discovery-password", "hidden", "--max-txn-ops=0"])
    assert result.exit_code == 1
    assert "hidden" not in result.output
    assert "# discovery-password is secret  # --discovery-password" in result.stdout
    assert result.stderr == "trioetcd: --max-txn-ops=0 is too small; expected 1 or more\n"


@pytest.mark.parametrize("text", ["a:", "null", "NULL"])
def test_a_value_that_yaml_would_misread_is_quoted(tmp_path: Path, text: str) -> None:
    file = tmp_path / "shown.yaml"
    file.write_text(CliRunner().invoke(main, ["config", "show", f"--initial-cluster-token={text}"]).stdout, "utf-8")
    assert gather({"config-file": str(file)}, {}).text("initial-cluster-token") == text


@pytest.mark.parametrize(
    ("escaped", "exit_code", "shown"),
    [(r"\ud83d\ude00", 0, 'name: "a\N{GRINNING FACE}"'), (r"\ud83d", 1, "line 1 is only half of a surrogate pair")],
)
def test_config_show_reads_the_escapes_of_json(tmp_path: Path, escaped: str, exit_code: int, shown: str) -> None:
    (file := tmp_path / "config.json").write_text(f'{{"name": "a{escaped}"}}')
    result = CliRunner().invoke(main, ["config", "show", f"--config-file={file}"], catch_exceptions=False)
    assert (result.exit_code, shown in result.output) == (exit_code, True), result.output
