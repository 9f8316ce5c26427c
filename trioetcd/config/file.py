"""Reads `--config-file`, in etcd's YAML format (`configYAML` in server/embed/config.go).

Keys are flag names, and values use the command-line syntax. Unquoted integers follow YAML: `0x1F`, `3_000`, and `010`
for 8. A duration may also be an integer number of nanoseconds, the only form that etcd accepts in a file. A list is
equivalent to a comma-separated value. Some flags are nested or spelled differently:

    client-transport-security: {cert-file, key-file, client-cert-file, client-key-file, client-cert-auth,
                                trusted-ca-file, auto-tls, allowed-cn, allowed-hostname}
    peer-transport-security:   the same keys, for the `peer-` flags
    socket-options:            {reuse-port, reuse-address}
    discovery-config:          {token, client: {endpoints, ..., secure: {cert, ...}, auth: {username, password}}}
    experimental-snapshot-catch-up-entries

Merge keys (`<<: *anchor`) are supported, and empty values count as unset. As in etcd, flags and environment variables
are ignored when a file is used. Unlike in etcd, unknown keys cause a warning.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from difflib import get_close_matches
from typing import Final

import yaml

from trioetcd.config.errors import ConfigError
from trioetcd.config.flag import Flag, Kind, Support
from trioetcd.config.flags import BY_NAME

_TLS_KEYS: Final = (
    *("cert-file", "key-file", "client-cert-file", "client-key-file"),
    *("client-cert-auth", "trusted-ca-file", "auto-tls"),
)
_KEYS: Final = {
    **{f"client-transport-security.{name}": name for name in _TLS_KEYS},
    "client-transport-security.allowed-cn": "client-cert-allowed-cn",
    "client-transport-security.allowed-hostname": "client-cert-allowed-hostname",
    **{f"peer-transport-security.{name}": f"peer-{name}" for name in _TLS_KEYS},
    "peer-transport-security.allowed-cn": "peer-cert-allowed-cn",
    "peer-transport-security.allowed-hostname": "peer-cert-allowed-hostname",
    "peer-transport-security.skip-client-san-verification": "experimental-peer-skip-client-san-verification",
    "socket-options.reuse-port": "socket-reuse-port",
    "socket-options.reuse-address": "socket-reuse-address",
    "discovery-config.token": "discovery-token",
    **{
        f"discovery-config.client.{key}": f"discovery-{key}"
        for key in ("endpoints", "dial-timeout", "request-timeout", "keepalive-time", "keepalive-timeout")
    },
    **{
        f"discovery-config.client.secure.{key}": f"discovery-{key}"
        for key in ("cert", "key", "cacert", "insecure-transport", "insecure-skip-tls-verify")
    },
    "discovery-config.client.auth.username": "discovery-user",
    "discovery-config.client.auth.password": "discovery-password",
    "experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries",
}
"""Maps file keys to flag names where they differ. Nested keys are written as dotted paths."""

_SERVED: Final = [
    *_KEYS,
    *(name for name, flag in BY_NAME.items() if flag.support is Support.SERVED),
]
_GROUPS: Final = frozenset(key.rpartition(".")[0] for key in _KEYS if "." in key) | {"discovery-config"}
_BYTE_ORDER_MARKS: Final = {
    codecs.BOM_UTF8: "utf-8-sig",
    codecs.BOM_UTF32_LE: "utf-32",  # must come first, because it starts with the UTF-16 BOM
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_NULL: Final = "tag:yaml.org,2002:null"
_MERGE: Final = "tag:yaml.org,2002:merge"
_BOOLEANS: Final = "tag:yaml.org,2002:bool"
_NUMBERS: Final = (Kind.INTEGER, Kind.DURATION)
_OCTAL: Final = re.compile(r"[+-]?0[oO]?[0-7]{1,99}")
_INTEGER: Final = re.compile(r"[+-]?(0[xX][0-9a-fA-F]{1,99}|0[bB][01]{1,99}|0|[1-9][0-9]{0,99})")
_QUOTED_NAME: Final = re.compile(r"(alias|anchor|handle) '.*'")
_FLOAT: Final = re.compile(r"[+-]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][+-]?[0-9]+)?")


def read_config_file(content: bytes, *, path: str, warnings: list[str]) -> Iterator[tuple[Flag, str, str]]:
    """Yield the flag, value and origin of each setting. Raises `ConfigError` for an invalid or empty file."""
    text = _decoded(content, path)
    try:
        document = yaml.compose(text, Loader=yaml.SafeLoader)
    except (yaml.YAMLError, RecursionError) as error:
        raise ConfigError(f"--config-file={path} cannot be read as YAML: {_syntax_error(error)}") from None
    if document is None or document.tag == _NULL or document.value == []:
        raise ConfigError(f"--config-file={path} is empty; expected `flag: value` lines, or omit --config-file")
    for key, node in _entries(document, "", path, warnings):
        origin = f"{key} in {path}"
        flag = BY_NAME.get(_KEYS.get(key, key))
        if flag is None or flag.name == "config-file":
            suggestion = [] if flag else get_close_matches(key, _SERVED, n=1)
            hint = f"; did you mean {suggestion[0]}?" if suggestion else ""
            warnings.append(f"{origin} is not a setting and has no effect{hint}")
        elif value := _text(flag, node, origin, warnings):
            yield flag, value, origin


def _syntax_error(error: Exception) -> str:
    """Describe an error without PyYAML's excerpts from the file, which may contain a password."""
    if not isinstance(error, yaml.MarkedYAMLError):
        return " ".join(str(error).split())
    return "; ".join(
        _QUOTED_NAME.sub(r"\1", text) + (f" in line {mark.line + 1}, column {mark.column + 1}" if mark else "")
        for text, mark in ((error.context, error.context_mark), (error.problem, error.problem_mark))
        if text
    )


def _decoded(content: bytes, path: str) -> str:
    encoding = next((name for mark, name in _BYTE_ORDER_MARKS.items() if content.startswith(mark)), "utf-8")
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        line = content[: error.start].count(b"\n") + 1
        raise ConfigError(f"--config-file={path} is not valid UTF-8 (line {line}); save it as UTF-8") from error
    if "\0" in text:
        raise ConfigError(f"--config-file={path} is not valid UTF-8 (it contains NUL bytes); save it as UTF-8")
    return text.replace("\N{NO-BREAK SPACE}", " ")  # common in text copied from web pages


def _entries(node: yaml.Node, group: str, path: str, warnings: list[str]) -> Iterator[tuple[str, yaml.Node]]:
    """Yield a mapping's keys and values, flattening nested keys to `group.key`."""
    if node.tag == _NULL:
        return
    if not isinstance(node, yaml.MappingNode):
        where = f"{group} in {path}" if group else path
        raise ConfigError(f"{where}: expected `flag: value` lines, found {_type_name(node)}")
    for key, value in _merged(node, f"{group}." if group else "", path, warnings).items():
        if key in _GROUPS:
            yield from _entries(value, key, path, warnings)
        else:
            yield key, value


def _merged(node: yaml.MappingNode, prefix: str, path: str, warnings: list[str]) -> dict[str, yaml.Node]:
    """Return a mapping's entries with `<<` merges applied.

    As in etcd, and contrary to the YAML specification, a merge overrides the keys that precede it.
    """
    lines: dict[str, int] = {}
    entries: dict[str, yaml.Node] = {}
    for key_node, value in node.value:
        line = key_node.start_mark.line + 1
        if key_node.tag == _MERGE:
            merged: dict[str, yaml.Node] = {}
            for source in reversed(_merge_sources(key_node, value, path)):  # earlier sources take precedence
                merged |= _merged(source, prefix, path, warnings)
            warnings += [
                f"{key} in {path}, line {lines[key]}, has no effect: `<<` in line {line} replaces it; put `<<` first"
                for key in merged
                if key in lines
            ]
            entries |= merged
            continue
        key = f"{prefix}{key_node.value}"
        if (first := lines.setdefault(key, line)) != line:
            raise ConfigError(f"{key} appears twice in {path}, on lines {first} and {line}; remove one")
        entries[key] = value
    return entries


def _merge_sources(key: yaml.Node, value: yaml.Node, path: str) -> list[yaml.MappingNode]:
    """Return the mappings that a `<<` key refers to."""
    sources: list[yaml.MappingNode] = []
    where = f"`<<` in {path}, line {key.start_mark.line + 1},"
    for source in value.value if isinstance(value, yaml.SequenceNode) else [value]:
        if not isinstance(source, yaml.MappingNode):
            raise ConfigError(f"{where} merges {_type_name(source)}; expected a mapping or a list of mappings")
        if source.start_mark.index < key.start_mark.index < source.end_mark.index:
            raise ConfigError(f"{where} merges a mapping into itself; remove it")
        sources.append(source)
    return sources


def _text(flag: Flag, node: yaml.Node, origin: str, warnings: list[str]) -> str:
    """Convert a YAML value to command-line syntax. Null becomes an empty string."""
    if isinstance(node, yaml.SequenceNode) and all(isinstance(one, yaml.ScalarNode) for one in node.value):
        return ",".join(one.value for one in node.value)
    if isinstance(node, yaml.MappingNode) and flag.name == "feature-gates":
        return ",".join(f"{name}={value.value}" for name, value in _merged(node, "", origin, warnings).items())
    if not isinstance(node, yaml.ScalarNode):
        raise ConfigError(f"{origin} is {_type_name(node)}; expected {flag.kind.value}")
    text: str = node.value
    if node.tag == _NULL:
        return ""
    if flag.kind is Kind.BOOLEAN and node.tag == _BOOLEANS:  # YAML also has yes and no, on and off
        return "true" if yaml.SafeLoader.bool_values[text.lower()] else "false"
    is_plain = node.style is None  # without quotes
    if is_plain and (flag.kind in _NUMBERS or flag.name == "auto-compaction-retention"):
        number = _as_integer(text)
        if number is not None:
            return f"{number}ns" if flag.kind is Kind.DURATION else f"{number}"
    return text


def _as_integer(text: str) -> int | None:
    """Parse an integer like etcd's YAML library (sigs.k8s.io/yaml), or return None."""
    digits = text.replace("_", "")
    if text.startswith("_"):
        return None
    if _OCTAL.fullmatch(digits):
        return int(digits, 8)
    if _INTEGER.fullmatch(digits):
        return int(digits, 0)
    if _FLOAT.fullmatch(digits) and float(digits).is_integer():  # such as 1e9, and 0900, which is not octal
        return int(float(digits))
    return None


def _type_name(node: yaml.Node) -> str:
    if isinstance(node, yaml.MappingNode):
        return "a mapping"
    return "a list" if isinstance(node, yaml.SequenceNode) else "a string"
