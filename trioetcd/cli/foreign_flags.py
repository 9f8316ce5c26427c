"""Remedies for flags that other tools have. The flag with the most similar spelling would do something else."""

from collections.abc import Container, Iterable, Sequence
from typing import Final

import click

from trioetcd.cli.tokens import Token, scan

_PORT_FLAGS: Final = ("p", "port", "client-port")
_UI_FLAGS: Final = ("ui", "dashboard")
_FORMAT_FLAGS: Final = ("-o", "--output", "--format")
_FOREIGN_FORMATS: Final = ("yaml", "wide")
_PORT_MAX: Final = 65535


def is_port_flag(flag: str) -> bool:
    return flag.lstrip("-") in _PORT_FLAGS


def is_ui_flag(flag: str) -> bool:
    return flag.lstrip("-") in _UI_FLAGS


def client_url_remedy(token: Token, args: Sequence[str], given: Container[str]) -> str:
    """Return the flags that replace a member's `--port`. `given` has the names of its other flags."""
    scheme = "https" if "cert-file" in given or "auto-tls" in given else "http"
    url = f"{scheme}://127.0.0.1:{_port(token, args)}"
    return f"use --listen-client-urls={url} --advertise-client-urls={url}"


def write_out_remedy(flag: str, params: Sequence[click.Parameter], args: Sequence[str]) -> str | None:
    """Return the replacement for an unknown flag that names an output format. `-o FILE` means something else."""
    formats = next((one.type for one in params if "--write-out" in one.opts), None)
    if not isinstance(formats, click.Choice):
        return None
    for word in _named_formats(flag, scan(params, args), args):
        if word in formats.choices:
            return f"did you mean -w {word}?"
        if word in _FOREIGN_FORMATS:
            return f"there is no format {word}, but there is -w json"
    return None


class ProxyCommand(click.Command):
    """A command that listens at `--listen-addr`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and name the replacement for `--port`."""
        for token in scan(self.params, args):
            if is_port_flag(token.flag) and not ctx.resilient_parsing:
                remedy = f"use --listen-addr=127.0.0.1:{_port(token, args)}"
                raise click.UsageError(f"unknown flag {token.flag}; {remedy}", ctx)
        return super().parse_args(ctx, args)


def _named_formats(flag: str, tokens: Iterable[Token], args: Sequence[str]) -> Iterable[str]:
    if flag == "--json":
        yield "json"
    for token in tokens:
        if token.flag == flag and flag in _FORMAT_FLAGS:
            yield _value(token, args)
        elif token.flag.startswith("-o") and flag in ("-o", token.flag):  # click reports `-ojson` as `-o`
            yield token.flag.removeprefix("-o")


def _port(token: Token, args: Sequence[str]) -> str:
    text = _value(token, args)
    return text if text.isascii() and text.isdigit() and float(text) <= _PORT_MAX else "PORT"


def _value(token: Token, args: Sequence[str]) -> str:
    """`scan` cannot know that an unknown flag takes the next word."""
    return token.value if token.value is not None else next(iter(args[token.end :]), "")
