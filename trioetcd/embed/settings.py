"""Converts the keyword arguments of `embed` to flags, so that they are validated as in `trioetcd serve`."""

from __future__ import annotations

import os
from collections.abc import Mapping
from difflib import get_close_matches
from typing import Final

from trioetcd.config import ConfigError, join_urls, parse_initial_cluster
from trioetcd.config.flags import BY_NAME

IN_PROCESS_URL: Final = "unix://in-process"
"""The client URL of a member that only its host program can reach. No socket file is created for it."""

_UNSUPPORTED: Final = {
    ("log-", "enable-log-"): "configure the standard logger 'trioetcd' instead",
    ("enable-pprof", "experimental-memory-mlock"): "it would affect the whole host process",
    ("discovery",): "pass initial_cluster instead",
    ("config-file",): "pass its settings as keyword arguments instead",
}


def to_flags(settings: Mapping[str, object]) -> dict[str, str]:
    """Return flags by name, with the defaults for embedding. Raises TypeError and ConfigError."""
    flags = {_flag_name(keyword): _text(keyword, value) for keyword, value in settings.items() if value is not None}
    flags.setdefault("advertise-client-urls", flags.setdefault("listen-client-urls", IN_PROCESS_URL))
    flags.setdefault("busy-poll", "false")  # spinning would take the GIL from the host
    if cluster := flags.get("initial-cluster"):
        name = flags.get("name", BY_NAME["name"].default)
        own = {member.name: member.peer_urls for member in parse_initial_cluster(cluster)}.get(name)
        if own is None:
            raise ConfigError(f"name={name!r} is not a member of initial_cluster ({cluster})")
        flags.setdefault("initial-advertise-peer-urls", join_urls(own))
    if peer_urls := flags.get("initial-advertise-peer-urls") or flags.get("listen-peer-urls"):
        flags.setdefault("initial-advertise-peer-urls", peer_urls)
        flags.setdefault("listen-peer-urls", peer_urls)
    return flags


def _flag_name(keyword: str) -> str:
    name = keyword.replace("_", "-")
    if name not in BY_NAME:
        hint = "".join(f"; did you mean {one.replace('-', '_')!r}?" for one in get_close_matches(name, BY_NAME, n=1))
        raise TypeError(f"embed() got an unknown setting {keyword!r}{hint}")
    for prefixes, advice in _UNSUPPORTED.items():
        if BY_NAME[name].name.startswith(prefixes):
            raise ConfigError(f"{keyword} is not available in an embedded member: {advice}")
    return name


def _text(keyword: str, value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, str | int):
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, Mapping):
        return ",".join(f"{key}={_text(keyword, item)}" for key, item in value.items())
    if isinstance(value, list | tuple):
        return ",".join(_text(keyword, item) for item in value)
    raise TypeError(f"expected a str, int, bool, path, list or dict for {keyword}, not {type(value).__name__}")
