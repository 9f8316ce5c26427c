"""Reads YAML files as people save them, into nodes that keep their text and line numbers."""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain, count
from typing import Final

import yaml

from trioetcd.config.errors import ConfigError
from trioetcd.config.text_files import decode_text

NULL: Final = "tag:yaml.org,2002:null"
MERGE: Final = "tag:yaml.org,2002:merge"
_MERGES_MAX: Final = 256
"""Mappings that one mapping may merge, directly or not. This bounds the recursion, and work that doubles per level."""
BOOLEAN: Final = "tag:yaml.org,2002:bool"
_OCTAL: Final = re.compile(r"[+-]?0[oO]?[0-7]{1,99}")
_INTEGER: Final = re.compile(r"[+-]?(0[xX][0-9a-fA-F]{1,99}|0[bB][01]{1,99}|0|[1-9][0-9]{0,99})")
_FLOW_STARTS: Final = (yaml.FlowMappingStartToken, yaml.FlowSequenceStartToken)
_FLOW_ENDS: Final = (yaml.FlowMappingEndToken, yaml.FlowSequenceEndToken)
_QUOTED_NAME: Final = re.compile(r"(alias|anchor|handle) '.*'")
_FLOAT: Final = re.compile(r"[+-]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][+-]?[0-9]+)?")


def compose(content: bytes, origin: str) -> yaml.Node | None:
    """Return the root of a document, or None if it is empty. Raises `ConfigError`, which starts with `origin`."""
    document = compose_text(_decoded(content, origin), origin)
    if document is None or document.tag == NULL or document.value == []:
        return None
    unseen, seen = [document], set[yaml.Node]()
    while unseen:  # an alias can lead to a node again, or into a cycle
        if (node := unseen.pop()) in seen:
            continue
        seen.add(node)
        if isinstance(node, yaml.ScalarNode):
            node.value = _with_joined_surrogates(node.value, origin, node.start_mark.line)
        else:
            unseen += chain.from_iterable(node.value) if isinstance(node, yaml.MappingNode) else node.value
    return document


def _with_joined_surrogates(text: str, origin: str, line_index: int) -> str:
    """JSON escapes an emoji as two surrogates, which PyYAML leaves apart, and which UTF-8 cannot encode."""
    try:
        return text.encode("utf-16-le", "surrogatepass").decode("utf-16-le")
    except UnicodeDecodeError:
        raise ConfigError(
            f"{origin} cannot be read as YAML: a \\u escape in line {line_index + 1} is only half of a surrogate pair"
        ) from None


def compose_text(text: str, origin: str, *, skips_empty_documents: bool = False) -> yaml.Node | None:
    """Like `compose`, for text that must not be altered. The root may be null or an empty collection."""
    read = _only_document if skips_empty_documents else yaml.SafeLoader.get_single_node
    try:
        try:
            return _root_of(text, read)
        except yaml.scanner.ScannerError:
            return _root_of(_with_spaces_as_separators(text), read)
    except (yaml.YAMLError, RecursionError) as error:
        raise ConfigError(f"{origin} cannot be read as YAML: {_syntax_error(error)}") from None


def replace_scalars(content: bytes, origin: str, replace: Callable[[str], str | None]) -> bytes:
    """Return a valid document as UTF-8, with the YAML that `replace` returns for a scalar. The rest keeps its form."""
    text = _decoded(content, origin)
    try:
        tokens = [*yaml.scan(text, yaml.SafeLoader)]
    except yaml.scanner.ScannerError:
        tokens = [*yaml.scan(_with_spaces_as_separators(text), yaml.SafeLoader)]
    for token in reversed(tokens):
        if not isinstance(token, yaml.ScalarToken):
            continue
        assert token.start_mark and token.end_mark  # noqa: PT018 # the scanner sets both
        if (new := replace(_with_joined_surrogates(token.value, origin, token.start_mark.line))) is not None:
            start = token.start_mark.index
            end = start + len(text[start : token.end_mark.index].rstrip())  # a block scalar includes its line break
            text = text[:start] + new + text[end:]
    return text.encode()


def is_implicit_null(node: yaml.Node) -> bool:
    """Return True if the file has no text at all for this node, unlike for `null` or `~`."""
    return bool(node.tag == NULL and not node.value and node.start_mark.index == node.end_mark.index)


def _only_document(loader: yaml.SafeLoader) -> yaml.Node | None:
    root = None
    while loader.check_node():
        start = loader.peek_event().start_mark  # type: ignore[no-untyped-call] # the stubs lack its types
        if (node := loader.get_node()) is None or is_implicit_null(node):
            continue
        if root is not None:
            raise yaml.MarkedYAMLError("found another document", start, "put each document in a file of its own")
        root = node
    return root


def _root_of(text: str, read: Callable[[yaml.SafeLoader], yaml.Node | None]) -> yaml.Node | None:
    loader = yaml.SafeLoader(text)
    try:
        return read(loader)
    except (ValueError, OverflowError) as error:  # PyYAML passes any digits to `chr` and `int`
        raise yaml.MarkedYAMLError(
            context="found an invalid escape or number",
            context_mark=loader.get_mark(),
            problem="use single quotes around text that has a backslash",
        ) from error
    finally:
        loader.dispose()


def _with_spaces_as_separators(text: str) -> str:
    """Replace the tabs between tokens, which PyYAML rejects. Those in a value or in the indentation of a block stay."""
    spaced, position, depth = text.replace("\t", " "), 0, 0
    parts: list[str] = []
    with suppress(yaml.YAMLError, ValueError, OverflowError):  # parsing the result reports it
        for token in yaml.scan(spaced, yaml.SafeLoader):
            assert token.start_mark and token.end_mark  # noqa: PT018 # the scanner sets both
            start, end = token.start_mark.index, token.end_mark.index
            if start == end and not isinstance(token, yaml.StreamEndToken):  # implied by the indentation
                continue
            line_start = start - token.start_mark.column
            kept = line_start if line_start >= position and not depth and start < end else start
            parts += spaced[position:kept], text[kept:end]
            position = end
            depth += isinstance(token, _FLOW_STARTS) - isinstance(token, _FLOW_ENDS)
    return "".join(parts) + (spaced if depth else text)[position:]


def _syntax_error(error: Exception) -> str:
    """Describe an error without PyYAML's excerpts from the file, which may contain a password."""
    if isinstance(error, RecursionError):
        return "it is nested too deeply"
    if not isinstance(error, yaml.MarkedYAMLError):
        return " ".join(str(error).split())
    return "; ".join(
        _QUOTED_NAME.sub(r"\1", text) + (f" in line {mark.line + 1}, column {mark.column + 1}" if mark else "")
        for text, mark in ((error.context, error.context_mark), (error.problem, error.problem_mark))
        if text
    )


def _decoded(content: bytes, origin: str) -> str:
    return decode_text(content, origin).replace("\N{NO-BREAK SPACE}", " ")  # common in text copied from web pages


def merged_entries(node: yaml.MappingNode, prefix: str, path: str, warnings: list[str]) -> dict[str, yaml.Node]:
    """Return a mapping's entries with `<<` merges applied.

    As in etcd, and contrary to the YAML specification, a merge overrides the keys that precede it.
    """
    return _merged(node, prefix, path, warnings, merges=count(1))


def _merged(
    node: yaml.MappingNode, prefix: str, path: str, warnings: list[str], merges: Iterator[int]
) -> dict[str, yaml.Node]:
    lines: dict[str, int] = {}
    entries: dict[str, yaml.Node] = {}
    for key_node, value in node.value:
        line = key_node.start_mark.line + 1
        if key_node.tag == MERGE:
            merged: dict[str, yaml.Node] = {}
            for source in reversed(merge_sources(key_node, value, path)):  # earlier sources take precedence
                if next(merges) > _MERGES_MAX:
                    raise ConfigError(
                        f"{path} has a chain of `<<`, through line {line}, that merges more than {_MERGES_MAX} "
                        "mappings; merge one shared anchor instead"
                    )
                merged |= _merged(source, prefix, path, warnings, merges)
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


def merge_sources(key: yaml.Node, value: yaml.Node, path: str) -> list[yaml.MappingNode]:
    """Return the mappings that a `<<` key refers to."""
    sources: list[yaml.MappingNode] = []
    where = f"`<<` in {path}, line {key.start_mark.line + 1},"
    for source in value.value if isinstance(value, yaml.SequenceNode) else [value]:
        if not isinstance(source, yaml.MappingNode):
            raise ConfigError(f"{where} merges {type_name(source)}; expected a mapping or a list of mappings")
        if source.start_mark.index < key.start_mark.index < source.end_mark.index:
            raise ConfigError(f"{where} merges a mapping into itself; remove it")
        sources.append(source)
    return sources


def as_integer(text: str) -> int | None:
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


def type_name(node: yaml.Node) -> str:
    if isinstance(node, yaml.MappingNode):
        return "a mapping"
    return "a list" if isinstance(node, yaml.SequenceNode) else "a string"
