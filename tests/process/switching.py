"""Runs commands on etcd's data, and switches a member to trioetcd."""

from dataclasses import replace

from click.testing import CliRunner, Result

from tests.harness.servers import Server, command_of
from trioetcd.cli import main


def run(*args: object) -> Result:
    return CliRunner().invoke(main, [*map(str, args)], catch_exceptions=False)


def switched(server: Server, kind: str) -> Server:
    """The same flags and data directory with another program."""
    flags = server.command[len(command_of(server.kind)) :]
    return replace(server, kind=kind, command=[*command_of(kind), *flags], process=None)
