"""The command `trioetcd`.

Exit codes are etcd's: 0 for an orderly end, 1 for a configuration or a start that failed, 2 for a command line that
could not be read (with the usage). Those of commands that talk to a cluster are etcdctl's (`ctl/exits.py`).
"""

from __future__ import annotations

import atexit
import gc
import sys

import click
from click.shell_completion import add_completion_class, get_completion_class

from trioetcd import __version__
from trioetcd.cli.commands import Commands, product_name
from trioetcd.cli.ctl.shells import Bash, Fish

atexit.register(gc.freeze)  # the last collection looks for garbage in all modules, which takes 20 ms of each command
add_completion_class(Bash)
add_completion_class(Fish)


def version_lines() -> str:
    """The output of `--version`: trioetcd's version, the etcd version whose behaviour it follows, and the platform."""
    import platform  # noqa: PLC0415 # as below

    from trioetcd.config.version import API_VERSION, SERVER_VERSION  # noqa: PLC0415 # no command waits for them

    own, etcd = f"trioetcd Version: {__version__}", f"etcd Version: {SERVER_VERSION}"
    return "\n".join(
        (
            *((etcd, own) if product_name() == "etcd" else (own, etcd)),  # scripts parse the first line
            f"API Version: {API_VERSION}",
            f"Python Version: {platform.python_version()}",
            f"OS/Arch: {sys.platform}/{platform.machine()}",
        )
    )


def print_versions(program: str) -> None:
    """Print the version as a program of etcd's does, and then all that `version_lines` has."""
    from trioetcd.config.version import API_VERSION, SERVER_VERSION  # noqa: PLC0415 # no command waits for them

    click.echo(f"{program} version: {SERVER_VERSION}\nAPI version: {API_VERSION}\n{version_lines()}")


def print_version(context: click.Context, _parameter: click.Parameter, wanted: bool) -> None:  # noqa: FBT001 # click's signature
    """End the command with the version, as the callback of an option."""
    if wanted:
        click.echo(version_lines())
        context.exit()


@click.group(cls=Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--version", is_flag=True, is_eager=True, expose_value=False, callback=print_version, help="Its version.")
def main() -> None:
    """Run members of an etcd-compatible cluster, and talk to any etcd v3 server.

    Commands for keys, the cluster and users take etcdctl's options, before or behind their name, and its variables
    ETCDCTL_*: `trioetcd options` lists them.
    """


@main.command(context_settings={"ignore_unknown_options": True})
@click.argument("ignored", nargs=-1, metavar="")
def version(ignored: tuple[str, ...]) -> None:  # noqa: ARG001 # etcdctl's takes the options of all commands
    """Print the version, and what it runs on."""
    print_versions("etcdctl")


@main.command()
@click.pass_context
def options(context: click.Context) -> None:
    """The options of commands for a cluster."""
    from trioetcd.cli.ctl.settings import OPTIONS  # noqa: PLC0415 # no other command here needs it

    formatter = context.make_formatter()
    with formatter.section("Options, each with a variable ETCDCTL_NAME"):
        formatter.write_dl([record for option in OPTIONS if (record := option.get_help_record(context)) is not None])
    click.echo(formatter.getvalue(), nl=False)


@main.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Have a shell complete commands and keys.

    It prints the script for SHELL. For bash, in ~/.bashrc: eval "$(trioetcd completion bash)"
    """
    kind = get_completion_class(shell)
    assert kind is not None, "click has these shells"
    click.echo(kind(main, {}, "trioetcd", "_TRIOETCD_COMPLETE").source())
