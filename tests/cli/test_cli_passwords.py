"""A password or token in a command's flags goes only to the server that it is for, and only over TLS if that is set."""

import socket
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest
import trio
from click.testing import CliRunner

from tests.harness.servers import lone_member, running
from tests.startup.discovery.srv_records import config_of
from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.config.passwords import hide_in_arguments, hide_in_urls
from trioetcd.log import null_logger
from trioetcd.startup.discovery.first_start import discover
from trioetcd.testing.server import MemoryServer

SECRET = "hunter2"
TLS_HANDSHAKE = b"\x16\x03"


@pytest.mark.parametrize(
    ("scheme", "flags"),
    [("", "cacert"), ("", "cert key"), ("", "insecure-skip-tls-verify"), ("unixs://", "cacert cert key")],
)
async def test_any_tls_flag_makes_discovery_use_tls(socket_folder: Path, scheme: str, flags: str) -> None:
    with MemoryServer(tls="mutual", auth=True) as registry:
        values = {"cacert": registry.tls.ca, "cert": registry.tls.cert, "key": registry.tls.key}
        given = {f"discovery_{name}": str(values.get(name, "true")) for name in flags.split()}
        address = str(socket_folder / "socket") if scheme else ("127.0.0.1", 0)
        with socket.create_server(address, family=socket.AF_UNIX if scheme else socket.AF_INET) as listener:
            endpoint = f"{scheme}{address}" if scheme else f"127.0.0.1:{listener.getsockname()[1]}"
            config = config_of(
                discovery_endpoints=endpoint, discovery_token="t", discovery_user=f"root:{SECRET}", **given
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(lambda: discover(config, log=null_logger()))
                await trio.lowlevel.wait_readable(listener)
                with listener.accept()[0] as connection:
                    await trio.lowlevel.wait_readable(connection)
                    assert connection.recv(2) == TLS_HANDSHAKE
                nursery.cancel_scope.cancel()


async def test_discovery_verifies_an_endpoint_without_a_scheme_with_the_given_ca() -> None:
    with MemoryServer(tls="mutual", auth=True) as registry:
        with registry.connect() as client:
            client.put("/_etcd/registry/t/_config/size", "1")
        config = config_of(
            discovery_endpoints=f"127.0.0.1:{registry.port}",
            discovery_token="t",
            discovery_user=":".join(registry.credentials),
            discovery_cacert=str(registry.tls.ca),
            discovery_cert=str(registry.tls.cert),
            discovery_key=str(registry.tls.key),
        )
        with trio.fail_after(20):
            assert len((await discover(config, log=null_logger())).initial_cluster) == 1


@pytest.mark.process
@pytest.mark.parametrize(
    "flags", ["--discovery-endpoints=http://{user}@{host}", "--discovery-endpoints={host} -discovery-user {user}"]
)
def test_a_member_shows_its_discovery_password_neither_in_its_log_nor_on_its_pages(tmp_path: Path, flags: str) -> None:
    with MemoryServer(auth=True) as registry:
        with registry.connect() as client:
            client.put("/_etcd/registry/t/_config/size", "1")
            client.call(m.AuthUserChangePasswordRequest(name="root", password=SECRET))
        given = flags.format(user=f"root:{SECRET}", host=f"127.0.0.1:{registry.port}").split()
        member = lone_member(
            "trioetcd", tmp_path, extra=["--initial-cluster=", "--discovery-token=t", "--enable-pprof", *given]
        )
        with running(member):
            for path in ("/debug/vars", "/debug/pprof/cmdline"):
                with urlopen(member.client_url + path) as response:
                    page = response.read().decode()
                assert "--discovery-token=t" in page
                assert SECRET not in page
    assert SECRET not in member.log_path.read_text()


@pytest.mark.parametrize(
    ("flags", "variables"),
    [
        (f"--discovery-token=t --discovery-endpoints=https://root:{SECRET}@a:1", {}),
        ("--discovery-token=t --discovery-endpoints=a:1", {"ETCD_DISCOVERY_ENDPOINTS": f"root:a,{SECRET}@a:1"}),
        (f"--advertise-client-urls=http://root:{SECRET}@a:1", {}),
        (f"--initial-cluster=default=http://root:{SECRET}@a:1", {}),
        (f"--discovery=https://root:{SECRET}@a/token", {}),
    ],
)
def test_config_show_hides_a_password_in_a_url(flags: str, variables: dict[str, str]) -> None:
    output = CliRunner().invoke(main, ["config", "show", *flags.split()], env=variables).output
    assert "secret" in output
    assert SECRET not in output


@pytest.mark.parametrize("value", [f"{SECRET}: x", f"*{SECRET}", f"@{SECRET}", f"'{SECRET}", f"!{SECRET}!x y"])
def test_a_syntax_error_in_the_configuration_file_does_not_quote_a_password(tmp_path: Path, value: str) -> None:
    (file := tmp_path / "member.yaml").write_text(f"name: m1\ndiscovery-password: {value}\n")
    errors = CliRunner().invoke(main, ["config", "show", f"--config-file={file}"]).stderr
    assert "cannot be read as YAML" in errors
    assert "line 2" in errors
    assert SECRET not in errors


@pytest.mark.parametrize("text", ["http://a:1,http://b:2", "unix:///run/etcd@1/socket", "/var/lib/etcd@1", "me@host"])
def test_text_without_a_password_is_not_hidden(text: str) -> None:
    assert hide_in_urls(text) == text


def test_a_password_is_hidden_beside_names_and_paths_that_contain_an_at_sign() -> None:
    rest = "@a:1,etcd@b=unix:///run/etcd@b"
    assert hide_in_urls(f"a=http://root:a@{SECRET},b{rest}") == f"a=http://(secret){rest}"


def test_the_passwords_of_join_are_hidden() -> None:
    words = f"join https://root:{SECRET}@a:1 --user root --password {SECRET} --user=root:{SECRET} --name m1".split()
    assert " ".join(hide_in_arguments(words)) == (
        "join https://(secret)@a:1 --user (secret) --password (secret) --user=(secret) --name m1"
    )


def test_a_token_before_the_command_name_is_hidden() -> None:
    assert SECRET not in " ".join(hide_in_arguments(["--auth-jwt-token", SECRET, "join", "http://a:1"]))


@pytest.mark.process
@pytest.mark.parametrize("command", ["gateway", "grpc-proxy"])
def test_a_proxy_refuses_a_password_that_it_would_not_use(command: str) -> None:
    line = [
        sys.executable,
        "-m",
        "trioetcd",
        command,
        "start",
        "--listen-addr=127.0.0.1:0",
        f"--endpoints=root:{SECRET}@127.0.0.1:1",
    ]
    result = subprocess.run(line, capture_output=True, text=True, check=False, timeout=20)
    assert result.returncode == 1
    assert "--endpoints cannot contain USER:PASSWORD@" in result.stderr
    assert SECRET not in result.stderr


def test_make_mirror_does_not_send_the_token_of_the_source_to_the_destination() -> None:
    with MemoryServer() as source, MemoryServer(auth=True) as destination:
        line = ["make-mirror", destination.endpoints[0], "--endpoints", source.endpoints[0], "--auth-jwt-token=a.1"]
        assert "user name is empty" in CliRunner().invoke(main, line).stderr  # and not "invalid auth token"
