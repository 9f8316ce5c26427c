"""The commands that `member replace` suggests must reach the cluster that it was run against."""

from click.testing import CliRunner

from trioetcd.cli import main
from trioetcd.testing.server import MemoryServer


def test_a_suggested_command_comes_with_the_connection_flags() -> None:
    with MemoryServer() as server:
        endpoints = f"--endpoints={server.endpoints[0]}"
        refusal = CliRunner().invoke(main, ["member", "replace", "gone", "http://127.0.0.1:1", endpoints]).stderr
    assert "trioetcd member add" in refusal
    assert endpoints in refusal
