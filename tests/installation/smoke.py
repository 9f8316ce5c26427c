"""Exercises an installed trioetcd in the current directory: `python smoke.py [client] [server]`."""

import asyncio
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import click
from click.testing import CliRunner

from trioetcd.api.messages import DefragmentRequest
from trioetcd.cli import main
from trioetcd.client import aio, blocking

COMMAND = (sys.executable, "-m", "trioetcd")


def cli(*arguments: str) -> str:
    return subprocess.run([*COMMAND, *arguments], stdout=subprocess.PIPE, text=True, check=True).stdout


def check_help(command: click.Command) -> None:
    """Load and parse every command, because a version of click can break any one of them."""
    result = CliRunner().invoke(command, ["--help"], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            check_help(command.get_command(context, name))


def check_client() -> None:
    from trioetcd.testing.server import MemoryServer

    with MemoryServer(3, auth=True, tls="mutual") as etcd:

        async def read() -> bytes | None:
            async with aio.connect(etcd.endpoints, transport="json", **etcd.client_options) as client:
                return await client.get_value("large")

        with etcd.connect() as client, client.lock("l"):
            client.put("large", bytes(1_000_000))
        etcd.kill(etcd.leader())
        assert asyncio.run(read()) == bytes(1_000_000)

    with MemoryServer() as etcd:
        endpoint = f"--endpoints={etcd.endpoints[0]}"
        assert "snapshot" in cli("--help")
        assert "--prefix" in cli("get", "--help")
        check_help(main)
        assert cli("put", "k", "v", endpoint) == "OK\n"
        assert cli(endpoint, "get", "k") == "k\nv\n"
        assert "m0" in cli(endpoint, "member", "list", "-w", "table")
        assert cli(endpoint, "lock", "l", "--", sys.executable, "-c", "print('held')") == "held\n"
        cli(endpoint, "snapshot", "save", "backup")
        assert Path("backup").stat().st_size > 0


def check_server() -> None:
    """Run a process and an embedded member as one cluster over TLS, then restart both after SIGKILL."""
    from trioetcd.embed.blocking import embed

    peers = "a=unixs://a:1,b=unixs://b:1"
    flags = ["--name=a", f"--initial-cluster={peers}", "--peer-auto-tls", "--snapshot-count=5", "--log-level=error"]
    flags += [f"--{flag}-peer-urls=unixs://a:1" for flag in ("listen", "initial-advertise")]
    flags += [f"--{flag}-client-urls=unix://a:2" for flag in ("listen", "advertise")]
    for run, transport in enumerate(("grpc", "json")):
        with ExitStack() as stack:
            process = stack.enter_context(subprocess.Popen([*COMMAND, "serve", *flags]))
            stack.callback(process.kill)
            local = stack.enter_context(
                embed("b", name="b", initial_cluster=peers, peer_auto_tls=True, wait_ready=False)
            )
            remote = stack.enter_context(blocking.connect(["unix://a:2"], transport=transport))
            assert remote.get("", prefix=True).count == run * 20
            with local.watch("", prefix=True) as watch:
                for number in range(20):
                    remote.put(f"{run}/{number}", "v")
                    assert next(watch).key == f"{run}/{number}".encode()
            remote.compact(watch.next_revision - 1, physical=True)
            remote.call(DefragmentRequest())


if __name__ == "__main__":
    for part in sys.argv[1:]:
        {"client": check_client, "server": check_server}[part]()
