"""Parses `--client-limits-file`.

    default:    ENTRY
    users:      {NAME: ENTRY, ...}
    addresses:  {ADDRESS, RANGE or `local`: ENTRY, ...}

An entry has any of `calls-per-second`, `watchers`, `connections` and `blocked`. Names are taken as written, even if
YAML would read them as numbers or booleans. Unknown keys are errors, because a misspelled limit would do nothing.
"""

import re
from collections.abc import Callable, Collection
from ipaddress import IPv6Network, ip_network
from pathlib import Path
from typing import Any, Final, Literal

import yaml

from trioetcd.config.errors import ConfigError, unreadable
from trioetcd.config.yaml_nodes import NULL, compose, merged_entries, type_name
from trioetcd.scheduling.fairness.limits import LOCAL, LimitEntry, Limits, Network

FILE_BYTES_MAX: Final = 256 << 10
_SECTIONS: Final = ("default", "users", "addresses")
_SETTINGS: Final = ("calls-per-second", "watchers", "connections", "blocked")
_COUNT: Final = re.compile(r"[1-9][0-9_]{0,17}")
_FRACTION: Final = re.compile(r"(0|[1-9][0-9]{0,17})\.[0-9]{1,9}")
_MAPPED_PREFIX_BITS: Final = 96


def read_limits_file(path: Path, read: Callable[[Path], bytes]) -> bytes:
    """Return the file's content. Raises `ConfigError`."""
    try:
        return read(path)
    except OSError as error:
        raise ConfigError(unreadable(f"--client-limits-file={path}", path, error)) from error


def parse_limits(content: bytes, path: Path) -> Limits:
    """Return the limits in a file, which may be empty. Raises `ConfigError`."""
    origin = f"--client-limits-file={path}"
    if len(content) > FILE_BYTES_MAX:
        raise ConfigError(f"{origin} is larger than {FILE_BYTES_MAX >> 10} KiB; use address ranges and the default")
    document = compose(content, origin)
    return Limits() if document is None else _Parser(origin).limits(document)


class _Parser:
    def __init__(self, origin: str) -> None:
        self._origin = origin

    def limits(self, document: yaml.Node) -> Limits:
        sections = self._mapping(document, "the file", _SECTIONS)
        users = {
            name: self._entry(node, "user", name)
            for name, node in self._mapping(sections.get("users"), "users").items()
        }
        addresses: dict[Network | str, LimitEntry] = {}
        for text, node in self._mapping(sections.get("addresses"), "addresses").items():
            key = LOCAL if text == LOCAL else self._network(text, node)
            if key in addresses:
                raise self._error(node, f"{text} is the same as {addresses[key].name}; remove one")
            addresses[key] = self._entry(node, "address", text)
        default = self._entry(sections["default"], "default", "") if "default" in sections else None
        return Limits(default, users, addresses)

    def _mapping(self, node: yaml.Node | None, subject: str, known: Collection[str] = ()) -> dict[str, yaml.Node]:
        expected = f"any of {', '.join(known)}" if known else "`NAME: {LIMIT: VALUE}` lines"
        if node is None or node.tag == NULL:
            return {}
        if not isinstance(node, yaml.MappingNode):
            raise self._error(node, f"{subject} is {type_name(node)}; expected a mapping with {expected}")
        for key, _ in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise self._error(key, f"a key in {subject} is {type_name(key)}; write a name, without brackets")
            if not key.value or any("\ud800" <= character <= "\udfff" for character in key.value):
                raise self._error(key, f"{key.value!r} in {subject} is not a valid name")
        overridden: list[str] = []
        entries = merged_entries(node, "", self._origin, overridden)
        if overridden:
            raise ConfigError(overridden[0])
        for name, value in entries.items():
            if known and name not in known:
                raise self._error(value, f"{subject} has the unknown key {name!r}; expected {expected}")
        return entries

    def _network(self, text: str, node: yaml.Node) -> Network:
        try:
            network = ip_network(text)
        except ValueError as error:
            expected = f"an IP address, the start of a range as in 10.0.0.0/8, or {LOCAL}"
            raise self._error(node, f"{error}; expected {expected}") from None
        if isinstance(network, IPv6Network):
            if network.network_address.scope_id:
                raise self._error(node, f"{text!r} names an interface; remove the part from % on")
            if (mapped := network.network_address.ipv4_mapped) is not None:  # such clients are listed as IPv4
                return ip_network((mapped, network.prefixlen - _MAPPED_PREFIX_BITS))
        return network

    def _entry(self, node: yaml.Node, kind: Literal["user", "address", "default"], name: str) -> LimitEntry:
        settings = self._mapping(node, f"the entry for {name!r}" if name else "the default", _SETTINGS)
        return LimitEntry(kind, name, **{key.replace("-", "_"): self._value(key, one) for key, one in settings.items()})

    def _value(self, key: str, node: yaml.Node) -> Any:
        is_scalar = isinstance(node, yaml.ScalarNode)
        text, found = (node.value, repr(node.value)) if is_scalar else ("", type_name(node))
        if key == "blocked":
            if (is_blocked := yaml.SafeLoader.bool_values.get(text.lower())) is None:
                raise self._error(node, f"blocked is {found}; expected true or false")
            return is_blocked
        if _COUNT.fullmatch(text):
            return int(text.replace("_", ""))
        if key == "calls-per-second" and _FRACTION.fullmatch(text) and float(text):
            return float(text)
        expected = "a number" if key == "calls-per-second" else "an integer"
        raise self._error(
            node, f"{key} is {found}; expected {expected} above 0. Omit it for no limit, or set `blocked: true`"
        )

    def _error(self, node: yaml.Node, problem: str) -> ConfigError:
        return ConfigError(f"{self._origin}, line {node.start_mark.line + 1}: {problem}")
