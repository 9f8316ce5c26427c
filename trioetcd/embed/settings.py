"""The defaults and restrictions for the settings of an embedded member."""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from trioetcd.config import ConfigError, join_urls, parse_initial_cluster
from trioetcd.config.flags import BY_NAME, Kind
from trioetcd.config.keywords import keyword_flags
from trioetcd.config.values import as_typed

IN_PROCESS_URL: Final = "unix://in-process"
"""The client URL of a member that only its host program can reach. No socket file is created for it."""

_UNSUPPORTED: Final = {
    ("log-", "enable-log-"): "configure the standard logger 'trioetcd' instead",
    ("enable-pprof", "experimental-memory-mlock"): "it would affect the whole host process",
    ("discovery",): "pass initial_cluster or join instead",
    ("config-file",): "pass its settings as keyword arguments instead",
}


def to_flags(settings: Mapping[str, object], *, joins: bool = False) -> dict[str, str]:
    """Return flags by name, with the defaults for embedding. Raises TypeError and ConfigError."""
    flags = keyword_flags(settings, unsupported=_UNSUPPORTED)
    for flag, text in flags.items():  # the host may change its working directory while the member runs
        if BY_NAME[flag].kind is Kind.PATH and (path := as_typed(BY_NAME[flag], text)):
            flags[flag] = str(Path(path).absolute())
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
    if joins:
        if cluster:
            raise ConfigError("pass initial_cluster to form a new cluster or join to enter a running one, not both")
        if not peer_urls:
            raise ConfigError("join needs listen_peer_urls, at which the other members can reach this one")
        flags["initial-cluster-state"] = "existing"
    return flags
