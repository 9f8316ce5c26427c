"""The table of commands, and the reading of the command line before one is chosen.

A command's module is imported when that command is asked for: so each waits for no more than it needs.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from difflib import get_close_matches
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from trioetcd import garbage
from trioetcd.cli.ctl.exits import Exit
from trioetcd.cli.leading import take_leading


class CommandSpec(NamedTuple):
    """A command's module and its name there, and what the list of commands says of it."""

    module: str
    attribute: str
    help: str


_CTL: Final = "trioetcd.cli.ctl"
_FILES: Final = "trioetcd.cli.files"
_MEMBER: Final = "trioetcd.cli.member"
_PROXY: Final = "trioetcd.cli.proxy"
SECTIONS: Final[dict[str, dict[str, CommandSpec]]] = {
    "Members and their files": {
        "serve": CommandSpec(f"{_MEMBER}.serve_command", "serve", "Run one member."),
        "join": CommandSpec(f"{_MEMBER}.join_command", "join", "Run one member, which joins a cluster that runs."),
        "cluster": CommandSpec(
            f"{_MEMBER}.cluster_command", "cluster", "Run a cluster on this machine, for trying things out."
        ),
        "grpc-proxy": CommandSpec(
            f"{_PROXY}.grpc_proxy_command", "grpc_proxy", "Serve many clients with few requests to the members."
        ),
        "gateway": CommandSpec(f"{_PROXY}.gateway_command", "gateway", "Pass TCP connections on to the members."),
        "config": CommandSpec(f"{_MEMBER}.config_command", "config", "Look at a member's configuration."),
        "recover": CommandSpec(f"{_FILES}.stopped", "recover", "How a cluster goes on that lost its quorum."),
        "utl": CommandSpec(f"{_FILES}.utl", "utl", "Work on a member's files, without a member."),
    },
    "Keys": {
        "get": CommandSpec(f"{_CTL}.keys", "get", "Get a key, or a range of keys."),
        "put": CommandSpec(f"{_CTL}.keys", "put", "Write a key."),
        "del": CommandSpec(f"{_CTL}.keys", "delete", "Delete a key, or a range of keys."),
        "txn": CommandSpec(f"{_CTL}.txn_text", "txn", "Do a transaction that standard input describes."),
        "watch": CommandSpec(f"{_CTL}.watch", "watch", "Print events as they happen."),
        "lease": CommandSpec(f"{_CTL}.leases", "lease", "Leases: grant, revoke, look at, keep alive."),
        "compaction": CommandSpec(f"{_CTL}.keys", "compaction", "Drop old history."),
        "du": CommandSpec(f"{_CTL}.du", "usage", "Which keys take the room."),
        "export": CommandSpec(f"{_CTL}.export_import", "export", "Write keys and leases as JSON lines."),
        "import": CommandSpec(f"{_CTL}.export_import", "import_", "Read them, into any etcd."),
        "make-mirror": CommandSpec(f"{_CTL}.mirror", "make_mirror", "Copy keys to another cluster, and follow them."),
        "lock": CommandSpec(f"{_CTL}.locks", "lock", "Hold a lock, while a command runs or until interrupted."),
        "elect": CommandSpec(f"{_CTL}.locks", "elect", "Lead an election, or observe it."),
    },
    "The cluster": {
        "member": CommandSpec(f"{_CTL}.members", "member", "The members: add, remove, replace, update, list, promote."),
        "top": CommandSpec(f"{_CTL}.top", "top", "The members at work, live."),
        "endpoint": CommandSpec(f"{_CTL}.endpoints", "endpoint", "Health, status and hashes of members."),
        "move-leader": CommandSpec(f"{_CTL}.members", "move_leader", "Hand leadership to another member."),
        "alarm": CommandSpec(f"{_CTL}.endpoints", "alarm", "Alarms: list, disarm."),
        "defrag": CommandSpec(f"{_CTL}.endpoints", "defrag", "Give back the room of what was deleted."),
        "snapshot": CommandSpec(f"{_CTL}.snapshot", "snapshot", "Save the state of a member to a file."),
        "backup": CommandSpec(f"{_CTL}.backup", "backup", "Back up continuously; restore a revision or time."),
        "standby": CommandSpec(f"{_CTL}.standby", "standby", "Replicate to a standby cluster, and promote it."),
        "downgrade": CommandSpec(f"{_CTL}.endpoints", "downgrade", "Downgrades of the cluster."),
        "check": CommandSpec(f"{_CTL}.check.group", "check", "A cluster under load, or the files of a member."),
    },
    "Users": {
        "auth": CommandSpec(f"{_CTL}.auth", "auth", "Turn authentication on and off."),
        "user": CommandSpec(f"{_CTL}.auth", "user", "Users, their passwords and roles."),
        "role": CommandSpec(f"{_CTL}.auth", "role", "Roles, and what they permit."),
    },
}
_PLACES: Final = {name: place for section in SECTIONS.values() for name, place in section.items()}
_ALIASES: Final = {"compact": "compaction"}


class Commands(click.Group):
    """All commands. Options of those that talk to a cluster may stand before the command, as with etcdctl."""

    def main(  # type: ignore[override] # click's overloads differ only in the return type
        self, args: Sequence[str] | None = None, prog_name: str | None = None, **settings: Any
    ) -> Any:
        """Behave as `etcd` or `etcdutl` when invoked through a link with that name."""
        args = sys.argv[1:] if args is None else args
        name = {"etcd": "serve", "etcdutl": "utl"}.get(prog_name or Path(sys.argv[0]).name)
        if name is None or (name == "serve" and args and args[0] in ("gateway", "grpc-proxy")):
            return super().main(args, prog_name, **settings)
        command = self.get_command(click.Context(self), name)
        assert command is not None
        return command.main(args, prog_name, **{**self.context_settings, **command.context_settings, **settings})

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Their names."""
        return [*_PLACES, *super().list_commands(ctx)]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command of a name, imported now."""
        cmd_name = _ALIASES.get(cmd_name, cmd_name)
        if cmd_name not in _PLACES:
            return super().get_command(ctx, cmd_name)
        place = _PLACES[cmd_name]
        with garbage.paused():
            command: click.Command = getattr(import_module(place.module), place.attribute)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Keep options that stand before a command for it. Flags of a member alone stand for `serve`, as with etcd.

        So does nothing at all under systemd: etcd's unit has its settings in variables.
        """
        may_serve = ctx.info_name != "etcdctl"
        if may_serve and not args and "NOTIFY_SOCKET" in os.environ:
            return super().parse_args(ctx, ["serve"])
        if args[:1] == ["help"]:
            args = [*args[1:], "--help"]
        if args and args[0].startswith("-"):
            from trioetcd.cli.ctl.settings import OPTIONS  # noqa: PLC0415 # only such lines need it

            try:
                args = take_leading(ctx, [*args], OPTIONS)
            except click.NoSuchOption as error:
                if named := [word for word in args if word in _PLACES]:
                    if is_ctl(named[0]):
                        from trioetcd.cli.ctl.arguments import Unreadable  # noqa: PLC0415 # as above

                        raise Unreadable(f"unknown flag: {error.option_name}", Exit.ERROR, ctx) from error
                    raise
                from trioetcd.config.flags import BY_NAME  # noqa: PLC0415 # only such lines need it

                if may_serve and error.option_name.lstrip("-") in BY_NAME:
                    return super().parse_args(ctx, ["serve", *args])
                raise
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that `args` begin with, or say which one may have been meant."""
        name = args[0]
        if self.get_command(ctx, name) is None:
            meant = get_close_matches(name, self.list_commands(ctx), n=1) or self._of_groups(ctx, name)
            ctx.fail(f"No such command {name!r}.{f' Did you mean {meant[0]!r}?' if meant else ''}")
        return super().resolve_command(ctx, args)

    def _of_groups(self, ctx: click.Context, name: str) -> list[str]:
        """The commands of that name which stand behind another word, as `endpoint status`."""
        groups = {group: self.get_command(ctx, group) for group in self.list_commands(ctx)}
        return [
            f"{group} {name}"
            for group, command in groups.items()
            if isinstance(command, click.Group) and name in command.commands
        ]

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command; one that talks to a cluster ends as etcdctl does when its line cannot be read."""
        try:
            return super().invoke(ctx)
        except click.UsageError as error:
            if error.exit_code != click.UsageError.exit_code:
                raise  # it says itself how it ends
            if ctx.invoked_subcommand is None or not is_ctl(ctx.invoked_subcommand):
                raise
            error.show()
            ctx.exit(Exit.BAD_ARGUMENTS)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002 # click's signature
        """The list, by section."""
        for title, section in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name, place.help) for name, place in section.items()])
        with formatter.section("Other"):
            formatter.write_dl([(name, command.get_short_help_str()) for name, command in self.commands.items()])


def product_name() -> str:
    """Return `etcd` if the program was invoked under one of etcd's names, otherwise `trioetcd`."""
    context = click.get_current_context(silent=True)
    return "etcd" if context is not None and context.find_root().info_name in ("etcd", "etcdutl") else "trioetcd"


def is_ctl(name: str) -> bool:
    """True if a command talks to a cluster."""
    name = _ALIASES.get(name, name)
    return name in _PLACES and _PLACES[name].module.startswith(_CTL)
