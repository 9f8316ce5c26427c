"""The `trioetcd` command.

Server commands use etcd's exit codes: 0 for a clean shutdown, 1 for a configuration or startup error, and 2 for a usage
error. Client commands use etcdctl's exit codes (`ctl/exits.py`).
"""

import atexit
import gc
import sys

import click
from click.shell_completion import add_completion_class, get_completion_class

from trioetcd import __version__
from trioetcd.cli.commands import Commands, product_name
from trioetcd.cli.ctl.shells import Bash, Fish

_OPTION_NOTES = (
    (
        "Commands that may take long, such as txn, export, import, defrag and snapshot save, have no --command-timeout "
        "unless you set one. endpoint, defrag and top apply it to each endpoint. It never ends a command that runs "
        "until it is stopped, such as watch or lock, nor a load test or backup restore-prefix."
    ),
    (
        "HTTPS_PROXY is http://[USER:PASSWORD@]HOST:PORT, and also applies to endpoints without TLS. Loopback is never "
        "proxied. NO_PROXY lists addresses, networks and domains, separated by commas. Members never use a proxy."
    ),
    "Before the command's name, give a command's own boolean flag its value, as in --cluster=true endpoint health.",
)

atexit.register(gc.freeze)  # skips the final garbage collection, which would slow down every command
add_completion_class(Bash)
add_completion_class(Fish)


def version_lines() -> str:
    """Return the output of `--version`: trioetcd's version, the compatible etcd version, and the platform."""
    import platform  # noqa: PLC0415 # as below

    from trioetcd.config.version import API_VERSION, SERVER_VERSION  # noqa: PLC0415 # keeps startup fast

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
    """Print the version in the format of etcdctl or etcdutl, followed by `version_lines`."""
    from trioetcd.config.version import API_VERSION, SERVER_VERSION  # noqa: PLC0415 # keeps startup fast

    click.echo(f"{program} version: {SERVER_VERSION}\nAPI version: {API_VERSION}\n{version_lines()}")


def print_version(context: click.Context, _parameter: click.Parameter, wanted: bool) -> None:  # noqa: FBT001 # click's signature
    """Print the version and exit. This is the callback for `--version`."""
    if wanted:
        click.echo(version_lines())
        context.exit()


@click.group(cls=Commands, context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=print_version,
    help="Show the version and exit.",
)
def main() -> None:
    """An etcd-compatible server, and a client for any etcd v3 cluster.

    Client commands accept etcdctl's global options, before or after the command name, and its ETCDCTL_* environment
    variables. Run `trioetcd options` to list them.
    """


@main.command(context_settings={"ignore_unknown_options": True})
@click.argument("ignored", nargs=-1, metavar="")
def version(ignored: tuple[str, ...]) -> None:  # noqa: ARG001 # etcdctl accepts global options here
    """Print version and platform information."""
    print_versions("etcdctl")


@main.command()
@click.pass_context
def options(context: click.Context) -> None:
    """List the global options of client commands."""
    from trioetcd.cli.ctl.settings import OPTIONS  # noqa: PLC0415 # no other command here needs it

    formatter = context.make_formatter()
    with formatter.section("Global options (also read from ETCDCTL_* environment variables)"):
        formatter.write_dl([record for option in OPTIONS if (record := option.get_help_record(context)) is not None])
    for note in _OPTION_NOTES:
        formatter.write_paragraph()
        formatter.write_text(note)
    click.echo(formatter.getvalue(), nl=False)


@main.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print a shell completion script.

    It completes commands, options and keys. For bash, add this to ~/.bashrc: eval "$(trioetcd completion bash)"

    For links named etcdctl or etcdutl, run `completion` under that name.

    It offers the first 1,000 or so entries of `ls`, or those that it can read in 0.7 s. Keys and values that contain
    control characters or start with - or ~ are not offered.

    A completion is quoted for one evaluation, so check it before you pass the command to eval, watch or ssh.
    """
    kind = get_completion_class(shell)
    assert kind is not None, "click has these shells"
    invoked = context.find_root().info_name or ""
    name = invoked if invoked in ("etcdctl", "etcdutl") else "trioetcd"
    click.echo(kind(main, {}, name, f"_{name.upper()}_COMPLETE").source())
