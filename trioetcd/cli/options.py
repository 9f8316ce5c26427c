"""Exposes the server flags as click options with Go's syntax: one or two dashes, `--flag value` or `--flag=value`."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from difflib import get_close_matches
from typing import Any, Final

import click

from trioetcd.cli.foreign_flags import client_url_remedy, is_port_flag, is_ui_flag
from trioetcd.cli.tokens import Token, is_boolean, scan
from trioetcd.config.errors import ConfigError
from trioetcd.config.flag import Flag, Kind, Support
from trioetcd.config.flags import BY_NAME, FLAGS, SECTIONS

_HELP: Final = ("-h", "-help", "--help")


class FlagOption(click.Option):
    """The click option for one name of a flag. Defaults and validation are left to `config.sources`."""

    def __init__(self, flag: Flag, name: str) -> None:
        bare: dict[str, Any] = {"flag_value": "true"} if flag.kind is Kind.BOOLEAN else {}
        super().__init__(
            [f"--{name}", f"-{name}", _attribute(name)],
            type=str,
            default=None,
            is_flag=False,
            multiple=flag.name == "feature-gates",
            **bare,
            help=flag.help,
            hidden=flag.support is not Support.SERVED or name != flag.names[-1],
        )
        self.flag = flag

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:  # noqa: ARG002 # click's signature
        """Return the option's line of help, without its single-dash form."""
        if self.hidden:
            return None
        values = "|".join(self.flag.choices) or self.flag.kind.value
        default = f" [{self.flag.default}]" if self.flag.default else ""
        return f"--{self.flag.names[-1]} {values}", f"{self.flag.help}{default}"


class ServeCommand(click.Command):
    """A command that accepts all server flags in addition to its own options, and groups them in its help.

    Unsupported flags are parsed too, so that they can be rejected later with a specific reason.
    """

    def __init__(self, *, params: Sequence[click.Parameter], **settings: Any) -> None:
        flags = [FlagOption(flag, name) for flag in FLAGS.values() for name in flag.names]
        super().__init__(params=[*params, *flags], context_settings={"help_option_names": _HELP}, **settings)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, reporting all unknown flags and invalid values together.

        Every error includes the usage line, which click would omit for a missing value.
        """
        if unknown := list(self._unknown_flags(args)):
            raise click.UsageError("\n".join(unknown), ctx)
        if any(isinstance(param, click.Argument) for param in self.params):
            args = _with_boolean_values(self.params, args)
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            error.ctx = error.ctx or ctx
            raise

    def port_remedy(self, token: Token, args: Sequence[str]) -> str:
        """Return the advice for a `--port` flag."""
        return client_url_remedy(token, args, {one.flag.lstrip("-") for one in scan(self.params, args)})

    def _unknown_flags(self, args: Sequence[str]) -> Iterator[str]:
        """Report each unknown flag. If there are any, also report invalid values of the known flags."""
        given: dict[str, str] = {}
        is_misread = False
        for token in scan(self.params, args):
            _, _, flag, option, value = token
            if flag in _HELP:
                return
            if flag and option is None:
                is_misread = True
                hint = f"; {self.port_remedy(token, args)}" if is_port_flag(flag) else _suggestion(flag)
                yield f"unknown flag {flag}{hint}"
            elif isinstance(option, FlagOption):
                given[flag.lstrip("-")] = "true" if value is None and is_boolean(option) else value or ""
        if is_misread:
            yield from _wrong_values(given)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the supported flags by section."""
        for title, flags in SECTIONS.items():
            names = {flag.name for flag in flags}
            options = [option for option in self.params if isinstance(option, FlagOption) and option.flag.name in names]
            write_section(title, options, ctx, formatter)
        if (help_option := self.get_help_option(ctx)) is not None:
            write_section("Other", [help_option], ctx, formatter)


def given_flags(parameters: dict[str, Any]) -> dict[str, str]:
    """Extract the flags given on the command line from click's parameters, keyed by the names that were typed."""
    values = {name: value for name in BY_NAME if (value := parameters[_attribute(name)]) not in (None, ())}
    return {name: ",".join(value) if isinstance(value, tuple) else value for name, value in values.items()}


def _with_boolean_values(params: Iterable[click.Parameter], args: list[str]) -> list[str]:
    """Spell out bare boolean flags, because click would take a positional argument after one for its value."""
    spelled = args.copy()
    for start, _, flag, option, value in scan(params, args):
        if isinstance(option, FlagOption) and is_boolean(option) and value is None:
            spelled[start] = f"{flag}=true"
    return spelled


def _wrong_values(given: Mapping[str, str]) -> Iterable[str]:
    from trioetcd.config.build import member_config  # noqa: PLC0415 # help does not need it
    from trioetcd.config.sources import look_up  # noqa: PLC0415 # as above

    try:
        member_config(look_up(given, {}))
    except ConfigError as error:
        return map(str, error.args)
    return ()


def _suggestion(name: str) -> str:
    served = [one for one, flag in BY_NAME.items() if flag.support is Support.SERVED]
    similar = ["enable-ui"] if is_ui_flag(name) else get_close_matches(name.lstrip("-"), served, n=1)
    return "".join(f"; did you mean --{one}?" for one in similar)


def _attribute(name: str) -> str:
    return "flag_" + name.replace("-", "_").replace(".", "_").lower()


def write_section(
    title: str, options: Iterable[click.Parameter], ctx: click.Context, formatter: click.HelpFormatter
) -> None:
    """Write a help section that lists the visible options."""
    records = [record for option in options if (record := option.get_help_record(ctx)) is not None]
    with formatter.section(title):
        formatter.write_dl(records)
