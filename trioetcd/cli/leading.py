"""Support for options before the command name, as in etcdctl: `trioetcd --endpoints URL lease grant 10`."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile
from typing import Any, Final

import click

from trioetcd.cli.tokens import is_boolean, scan

_META: Final = "trioetcd.cli.leading"
_OWN: Final = ("-h", "--help", "--version")


class LeadingOption(click.Option):
    """An option that may also precede the command name. A value after the name takes precedence."""

    def consume_value(self, ctx: click.Context, opts: Any) -> tuple[Any, click.core.ParameterSource]:
        value, source = super().consume_value(ctx, opts)
        given = ctx.meta.get(_META, {})
        if source is not click.core.ParameterSource.COMMANDLINE and self.name in given:
            return given[self.name], click.core.ParameterSource.COMMANDLINE
        return value, source


def take_leading(ctx: click.Context, args: list[str], options: tuple[LeadingOption, ...]) -> list[str]:
    """Save the leading options in `ctx` and return the remaining arguments. Raises UsageError for unknown options.

    A command that is no client may have an option of its own with the same name. That one moves behind the command.
    """
    given = ctx.meta.setdefault(_META, {})
    spelled: dict[str, str] = {}
    end = 0
    for token in scan(options, args):
        if not token.flag or token.flag in _OWN:
            break
        if token.option is None:
            raise click.NoSuchOption(token.flag, ctx=ctx)
        if token.value is None and not is_boolean(token.option):
            raise click.BadOptionUsage(token.flag, f"Option {token.flag!r} requires an argument.", ctx=ctx)
        given[token.option.name] = True if token.value is None else token.value
        flag = max(token.option.opts, key=len)
        spelled[flag] = flag if token.value is None else f"{flag}={token.value}"
        end = token.end
    return _with_own_options(ctx, args[end:], spelled) if spelled else args


def _with_own_options(ctx: click.Context, args: list[str], spelled: dict[str, str]) -> list[str]:
    """Insert the options that the command defines itself after its name, so that later ones take precedence."""
    command, end = ctx.command, 0
    while isinstance(command, click.Group) and end < len(args) and (below := command.get_command(ctx, args[end])):
        command, end = below, end + 1
    options = _options_below(command) if end else ()
    own = {flag for one in options if not (isinstance(one, LeadingOption) or one.hidden) for flag in one.opts}
    return [*args[:end], *(word for flag, word in spelled.items() if flag in own), *args[end:]]


class FlagsAnywhere(click.Group):
    """A group that accepts a subcommand's options before its name, as etcd's programs do."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the subcommand's name in front of its options."""
        known = takewhile(lambda token: token.option is not None, scan(_options_below(self), args))
        end = max((token.end for token in known), default=0)
        leading, rest = args[:end], args[end:]
        if leading and not rest:
            args = []  # which prints the help
        elif leading and rest[0] in self.commands:
            args = [rest[0], *leading, *rest[1:]]
        return super().parse_args(ctx, args)


def _options_below(command: click.Command) -> Iterator[click.Option]:
    """Iterate over the options of all commands of a group."""
    if isinstance(command, click.Group):
        for one in command.commands.values():
            yield from _options_below(one)
    else:
        yield from (param for param in command.params if isinstance(param, click.Option))
