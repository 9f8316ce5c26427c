"""Parses a YAML or JSON file of data into values that keep their line numbers.

Scalars stay as typed, so `no`, `1.10` and `010` are text. Only null and `!!binary` have a meaning of their own. Aliases
and `<<` merges are expanded, and the limits apply to the result, because a small file can expand without bound.
"""

import json
import re
from typing import Final, NamedTuple

import yaml

from trioetcd.api.go_compat import base64 as go_base64
from trioetcd.config.errors import ConfigError
from trioetcd.config.text_files import decode_text
from trioetcd.config.yaml_nodes import MERGE, NULL, compose_text, is_implicit_null, merge_sources
from trioetcd.tools.errors import InvalidInput
from trioetcd.util import gc_tuning as garbage
from trioetcd.util.terminal import quote

FILE_BYTES_MAX: Final = 8 * 2**20
DEPTH_MAX: Final = 64
VALUES_MAX: Final = 500_000
EXPANDED_BYTES_MAX: Final = 64 * 2**20

_STANDARD: Final = "tag:yaml.org,2002:"
_BINARY: Final = f"{_STANDARD}binary"
_TAGS: Final = {NULL, MERGE, _BINARY} | {
    f"{_STANDARD}{name}" for name in ("str", "bool", "int", "float", "timestamp", "value", "map", "seq")
}
_JSON_TOKEN: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"|[^\s,:\[\]{}"]+|[\[\]{}]|\r\n?|\n')
_JSON_START: Final = re.compile(r'(?:\s++|/\*(?s:.*?)\*/|//.*+)*+\{\s*("|//|/\*)')
_NO_BREAK_SPACE: Final = "\N{NO-BREAK SPACE}"


class Value(NamedTuple):
    """A scalar is UTF-8 unless it is `!!binary`. In a mapping, `line` is that of the value's name."""

    line: int
    data: bytes | list[Value] | dict[bytes, Value] | None
    is_omitted: bool = False
    """Whether this is a null because nothing follows the colon of `name:`, or the dash of an item."""

    @property
    def kind(self) -> str:
        kinds: dict[type, str] = {bytes: "text", list: "a list", dict: "a mapping"}
        return kinds.get(type(self.data), "null")


class Document(NamedTuple):
    """`root` is null if the file is empty."""

    origin: str
    root: Value

    def error(self, line: int, problem: str) -> InvalidInput:
        return _error(self.origin, line, problem)


def parse_document(content: bytes, origin: str, suffix: str) -> Document:
    """`origin` names the file in errors, and the `suffix` of its name may decide the format. Raises `InvalidInput`."""
    if len(content) > FILE_BYTES_MAX:
        raise InvalidInput(f"{origin} is larger than the limit of {FILE_BYTES_MAX >> 20} MiB")
    try:
        with garbage.paused():
            root = _compose(decode_text(content, origin), origin, suffix.lower())
            return Document(
                origin, Value(1, None) if root is None else _Expansion(origin).value(root, _line_of(root), 0)
            )
    except ConfigError as error:
        raise InvalidInput(str(error)) from error


def _compose(text: str, origin: str, suffix: str) -> yaml.Node | None:
    """Broken JSON is often valid YAML with another meaning: a comment, for example, becomes a part of the next name."""
    try:
        json.loads(text, parse_int=str)
    except json.JSONDecodeError as error:
        problem = f"{error.msg.removesuffix(' at')} in line {error.lineno}, column {error.colno}"
        if text.startswith(_NO_BREAK_SPACE, error.pos):
            problem += ", which is a no-break space (U+00A0)"
        elif text.startswith(("//", "/*"), error.pos):
            problem += ", which is a comment"
    except RecursionError:
        problem = "it is nested too deeply"
    else:
        return _compose_json(text)
    if suffix == ".json":
        remedy = "end its name with .yaml"
    elif suffix not in (".yaml", ".yml") and _JSON_START.match(text):
        remedy = "add `---` as its first line"
    else:
        return _compose_yaml(text, origin)
    raise ConfigError(
        f"{origin} cannot be read as JSON: {problem}; correct that and remove all comments or, if it is YAML, {remedy}"
    )


def _compose_yaml(text: str, origin: str) -> yaml.Node | None:
    try:
        return compose_text(text, origin, skips_empty_documents=True)
    except ConfigError as error:
        if (place := text.find(_NO_BREAK_SPACE)) < 0:
            raise
        line = text.count("\n", 0, place) + 1
        raise ConfigError(f"{error}; the cause may be the no-break space (U+00A0) in line {line}") from None


def _compose_json(text: str) -> yaml.Node:
    """Compose valid JSON. PyYAML rejects some, such as a long name, and takes U+0085 in a string for a line break."""
    mark = yaml.Mark("", 0, 0, 0, None, 0)
    unfinished: list[tuple[yaml.Mark, list[yaml.Node]]] = [(mark, [])]
    for match in _JSON_TOKEN.finditer(text):
        token = match[0]
        node: yaml.Node
        if token.isspace():
            mark = yaml.Mark("", 0, mark.line + 1, 0, None, 0)
            continue
        if token in ("{", "["):
            unfinished.append((mark, []))
            continue
        if token == "}":  # noqa: S105 # not a credential
            start, items = unfinished.pop()
            node = yaml.MappingNode(f"{_STANDARD}map", [*zip(items[::2], items[1::2], strict=True)], start)
        elif token == "]":  # noqa: S105
            start, items = unfinished.pop()
            node = yaml.SequenceNode(f"{_STANDARD}seq", items, start)
        else:
            tag = NULL if token == "null" else f"{_STANDARD}str"  # noqa: S105
            node = yaml.ScalarNode(tag, json.loads(token) if token[0] == '"' else token, mark, style='"')
        unfinished[-1][1].append(node)
    return unfinished[0][1][0]


class _Expansion:
    """Converts the nodes of one document, and counts the result against the limits."""

    def __init__(self, origin: str) -> None:
        self._origin = origin
        self._values = 0
        self._bytes = 0

    def value(self, node: yaml.Node, line: int, depth: int) -> Value:
        self._check_tag(node)
        self._count(line, values=1)
        if isinstance(node, yaml.ScalarNode):
            return Value(line, None if node.tag == NULL else self._scalar(node, line), is_implicit_null(node))
        if isinstance(node, yaml.MappingNode):
            return Value(line, self._entries(node, self._deeper(line, depth)))
        depth = self._deeper(line, depth)
        return Value(line, [self.value(item, _line_of(item), depth) for item in node.value])

    def _entries(self, node: yaml.MappingNode, depth: int) -> dict[bytes, Value]:
        """As YAML specifies, a mapping's own names override merged ones, and earlier merges override later ones."""
        own: dict[bytes, Value] = {}
        merged: dict[bytes, Value] = {}
        for key, value in node.value:
            line = _line_of(key)
            if key.tag == MERGE:
                for source in merge_sources(key, value, self._origin):
                    self._count(line, values=1)
                    for name, inherited in self._entries(source, self._deeper(line, depth)).items():
                        merged.setdefault(name, inherited)
                continue
            if not isinstance(key, yaml.ScalarNode):
                raise _error(self._origin, line, "a name must be text; put quotes around text that starts with { or [")
            self._check_tag(key)
            if (name := self._scalar(key, line)) in own:
                raise _error(self._origin, line, f"{quote(name)} is already in line {own[name].line}; remove one")
            own[name] = self.value(value, line, depth)
            if own[name].is_omitted and not _follows_colon(value):  # `{port:80}` is a name, and a mistake
                own[name] = Value(line, None)
        return merged | own if merged else own

    def _scalar(self, node: yaml.ScalarNode, line: int) -> bytes:
        text: str = node.value
        # In text that was copied from a web page, these stand for the spaces around a name or a value.
        if not node.style and (text != text.strip(_NO_BREAK_SPACE) or f":{_NO_BREAK_SPACE}" in text):
            raise _error(self._origin, line, "replace the no-break space (U+00A0) with a space, or quote the text")
        try:
            # PyYAML leaves the halves of an escaped surrogate pair apart.
            data = text.encode("utf-16", "surrogatepass").decode("utf-16").encode()
        except UnicodeDecodeError:
            raise _error(self._origin, line, "a \\u escape is only half of a surrogate pair") from None
        self._count(line, size=len(data))
        try:
            return go_base64.decode(b"".join(data.split())) if node.tag == _BINARY else data
        except ValueError:
            raise _error(self._origin, line, "the text after !!binary is not base64") from None

    def _check_tag(self, node: yaml.Node) -> None:
        """Dropping a tag such as `!include` or `!vault` would store its argument instead of what it stands for."""
        if node.tag not in _TAGS:
            problem = (
                "only the tags of plain YAML and !!binary are supported; put quotes around text that starts with !"
            )
            raise _error(self._origin, _line_of(node), problem)

    def _deeper(self, line: int, depth: int) -> int:
        if depth == DEPTH_MAX:
            problem = f"the nesting exceeds the limit of {DEPTH_MAX} levels, or an alias contains itself"
            raise _error(self._origin, line, problem)
        return depth + 1

    def _count(self, line: int, *, values: int = 0, size: int = 0) -> None:
        self._values += values
        self._bytes += size
        if self._values > VALUES_MAX or self._bytes > EXPANDED_BYTES_MAX:
            limit = f"{VALUES_MAX:,} values" if self._values > VALUES_MAX else f"{EXPANDED_BYTES_MAX >> 20} MiB"
            raise _error(self._origin, line, f"with its aliases expanded, the file exceeds the limit of {limit}")


def _follows_colon(node: yaml.Node) -> bool:
    mark = node.start_mark
    return mark.buffer is not None and mark.pointer is not None and mark.buffer[mark.pointer - 1] == ":"


def _line_of(node: yaml.Node) -> int:
    return int(node.start_mark.line) + 1


def _error(origin: str, line: int, problem: str) -> InvalidInput:
    return InvalidInput(f"{origin}, line {line}: {problem}")
