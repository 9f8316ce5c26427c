"""Lets the fixtures take the same settings as `embed`."""

import inspect
from collections.abc import Mapping
from dataclasses import fields
from typing import Any, Final

from trioetcd.config import MemberConfig
from trioetcd.config.build import member_config
from trioetcd.config.flags import BY_NAME
from trioetcd.config.keywords import keyword_flags
from trioetcd.config.sources import look_up
from trioetcd.testing.cluster import MemoryCluster

_FIELDS: Final = [field.name for field in fields(MemberConfig)]
_CLUSTER_OPTIONS: Final = {*_FIELDS, *inspect.signature(MemoryCluster).parameters}
_UNSUPPORTED: Final = {
    ("listen-", "advertise-"): "pass port= instead",
    ("name", "initial-cluster", "initial-advertise-", "discovery"): "the fixture forms the cluster; pass size= instead",
    ("data-dir", "wal-dir"): "the members have simulated disks",
    ("cert-", "key-", "trusted-", "client-c", "client-key-", "auto-tls", "peer-"): "pass tls= instead",
    ("log-", "enable-log-"): "read logs() instead",
    ("enable-pprof", "experimental-memory-mlock"): "it would affect the whole test process",
    ("config-file",): "pass its settings as keyword arguments instead",
}


def cluster_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keyword arguments for `MemoryCluster`, with flags converted to fields of `MemberConfig`.

    A name that is both a flag and a field counts as a flag if its value is a string. Raises TypeError and ConfigError.
    """
    direct = {
        name: value
        for name, value in options.items()
        if name in _CLUSTER_OPTIONS and not (isinstance(value, str) and name.replace("_", "-") in BY_NAME)
    }
    flags = keyword_flags({name: options[name] for name in options if name not in direct}, unsupported=_UNSUPPORTED)
    default, given = (member_config(look_up(one, {})) for one in ({}, flags))
    return {name: getattr(given, name) for name in _FIELDS if getattr(given, name) != getattr(default, name)} | direct
