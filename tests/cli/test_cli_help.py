"""The help output of every command."""

import re
from collections.abc import Iterator

import click
import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from trioetcd.cli import main


def commands(group: click.Group, *path: str) -> Iterator[tuple[str, ...]]:
    """Yield the path of every command, each group before its subcommands."""
    yield path
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands(command, *path, name)
        else:
            yield (*path, name)


@pytest.mark.parametrize("path", [*commands(main)], ids=" ".join)
def test_every_command_has_a_description_in_its_help(path: tuple[str, ...]) -> None:
    shown = CliRunner().invoke(main, [*path, "--help"], terminal_width=80)
    assert shown.exit_code == 0, shown.output
    usage, _, rest = shown.output.partition("\n\n")
    assert usage.startswith(f"Usage: {' '.join(('main', *path))}")
    assert not rest.startswith("Options:"), "the --help output must include a description of the command"
    assert not re.search(r"^  [a-z-]+  .*\.\.\.$", rest, re.MULTILINE), (
        "subcommand summaries in the --help output must not be truncated"
    )
    assert "\\b" not in shown.output, "a literal \\b marker appeared in the help text"


def test_help_keeps_the_line_breaks_of_the_txn_example() -> None:
    shown = CliRunner().invoke(main, ["txn", "--help"]).output
    lines = [line.strip() for line in shown.splitlines()]
    at = lines.index('mod("key1") > "0"')
    assert lines[at : at + 5] == ['mod("key1") > "0"', "", 'put key1 "overwrote-key1"', "", 'put key1 "created-key1"']


@pytest.mark.parametrize(
    ("words", "begun", "found"),
    [
        ([], "leas", ["lease"]),
        (["lease"], "gr", ["grant"]),
        (["endpoint"], "he", ["health"]),
        (["get", "--order"], "", ["ascend", "descend"]),
        (["get", "a", "-w"], "t", ["table"]),
        (["make-mirror"], "--dest-p", ["--dest-prefix", "--dest-password"]),
    ],
)
def test_shell_completion_offers_commands_and_options(words: list[str], begun: str, found: list[str]) -> None:
    items = ShellComplete(main, {}, "trioetcd", "_TRIOETCD_COMPLETE").get_completions(words, begun)
    assert [item.value for item in items] == found


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("gett a", "get"),
        ("members", "member list"),
        ("status", "endpoint status"),
        ("lease lst", "list"),
        ("get a --limt", "--limit"),
    ],
)
def test_a_misspelled_command_or_option_gets_a_did_you_mean_suggestion(line: str, meant: str) -> None:
    told = CliRunner().invoke(main, line.split()).stderr
    assert f"id you mean {meant!r}?" in told or f"id you mean {meant}" in told


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("gateway --endpoints nonsense start --listen-addr=127.0.0.1:0", "--endpoints=nonsense: expected HOST:PORT"),
        ("gateway --insecure-discovery --endpoints=nonsense start", "--endpoints=nonsense: expected HOST:PORT"),
        ("grpc-proxy --auto-tls --resolver-prefix x start", "--resolver-prefix and --resolver-ttl"),
        ("utl -w json snapshot status /nonsense", "/nonsense: No such file or directory"),
        ("utl snapshot --name m1 restore /nonsense", "/nonsense: No such file or directory"),
        ("gateway --nonsense start", "No such option '--nonsense'"),
        ("gateway --endpoints nonsense", "Usage: main gateway"),
    ],
)
def test_options_may_precede_the_subcommand(line: str, error: str) -> None:
    assert error in CliRunner().invoke(main, line.split()).output


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("gateway start --endpoints 127.0.0.1:²", "expected HOST:PORT"),
        ("grpc-proxy start --auto-tls --listen-cipher-suites x", "Error: --listen-cipher-suites: unexpected"),
    ],
)
def test_a_proxy_names_the_flag_that_is_invalid(line: str, error: str) -> None:
    assert error in CliRunner().invoke(main, line.split()).output
