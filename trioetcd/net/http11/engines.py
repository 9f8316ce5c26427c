"""Selects the HTTP parser by name."""

from __future__ import annotations

from typing import Literal

from trioetcd.net.http11.request_reader import HeadParser

Engine = Literal["httptools", "h11"]


def head_parser(engine: Engine) -> HeadParser:
    """Import the engine and return its parser."""
    if engine == "httptools":
        from trioetcd.net.http11.httptools_engine import parse_head  # noqa: PLC0415 # the other engine stays unloaded
    else:
        from trioetcd.net.http11.h11_engine import parse_head  # noqa: PLC0415 # the other engine stays unloaded
    return parse_head
