"""Compiles codec functions from source code generated for each message class."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from trioetcd.api.schema import FieldSpec, WireType, fields_of


class Compiled(dict[type, Callable[..., Any]]):
    """Maps message classes to generated functions, compiling each on first use.

    The source must define `run`. Its globals are `names`, the result of `names_of(cls)`, the message class as `cls`,
    and `run_<Name>` for each nested message class.
    """

    def __init__(
        self,
        kind: str,
        source: Callable[[type], Iterator[str]],
        names: Mapping[str, Any],
        names_of: Callable[[type], Mapping[str, Any]] = lambda _: {},
    ) -> None:
        super().__init__()
        self._kind = kind
        self._source = source
        self._names = names
        self._names_of = names_of

    def __missing__(self, cls: type) -> Callable[..., Any]:
        # Other threads must not see a function before all the functions that it calls are bound. There is no lock,
        # which a fork could leave acquired: threads that race each compile a complete set, and either set will do.
        unpublished: dict[type, Callable[..., Any]] = {}
        function = self._compile(cls, unpublished)
        self.update(unpublished)
        return function

    def _compile(self, cls: type, unpublished: dict[type, Callable[..., Any]]) -> Callable[..., Any]:
        if known := unpublished.get(cls) or self.get(cls):
            return known
        namespace: dict[str, Any] = {"cls": cls, **self._names, **self._names_of(cls)}
        source = "\n".join(self._source(cls))
        exec(compile(source, f"<{self._kind} of {cls.__name__}>", "exec"), namespace)  # noqa: S102 # our own source
        unpublished[cls] = namespace["run"]  # before the nested classes, which may refer back to this one
        for spec in fields_of(cls):
            if spec.message is not None:
                nested = spec.message()
                namespace[f"run_{nested.__name__}"] = self._compile(nested, unpublished)
        return unpublished[cls]


def unset(spec: FieldSpec) -> str:
    """Return the source code for a field's default value."""
    if spec.repeated:
        return "[]"
    if spec.presence:
        return "None"
    return {WireType.BYTES: "b''", WireType.STRING: "''", WireType.BOOL: "False"}.get(spec.wire_type, "0")
