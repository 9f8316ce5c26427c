"""Chooses the member of a union that stored data belongs to.

A record ignores unknown fields and has defaults, so it can decode the data of another kind. Beside another record, it
is therefore a candidate only if the data has its tag, or if it knows every stored field. Candidates with exactly the
stored fields exclude the others, and only one of those that remain may decode the data.
"""

import json  # unlike msgspec, it reads the `Infinity` that a model may write
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Final, Literal, get_args, get_origin

from msgspec import to_builtins

from trioetcd.client.operations.json_fields import Field, fields_of
from trioetcd.client.operations.type_aliases import underlying
from trioetcd.util.caches import lru_cache_of_any

type Decode = Callable[[bytes], Any]

TAG_ADVICE: Final = (
    'tag each member with a field such as `kind: Literal["mail"] = "mail"`, or with msgspec\'s `tag=True`'
)
_ERROR_LENGTH_MAX: Final = 700
_FAILURES: Final[ContextVar[dict[tuple[Decode, bytes], str]]] = ContextVar("failures")
"""Kept until the outermost union returns. Otherwise each level of a recursive union could double the time."""


class _Record:
    """A member's fields, each identified by its first key."""

    def __init__(self, kind: Any, fields: list[Field]) -> None:
        self.name = underlying(kind).__name__
        self.keys = {key: one.keys[0] for one in fields for key in one.keys}
        self.written = {one.keys[0] for one in fields if one.is_written}
        hints = {one.keys[0]: underlying(one.hint) for one in fields}
        self.literals = {key: to_builtins(get_args(hint)) for key, hint in hints.items() if get_origin(hint) is Literal}
        self.constants = {key for key, values in self.literals.items() if len(values) == 1}

    def objection(self, stored: dict[Any, Any], members: Iterable[_Record]) -> str | None:
        """Return the reason why this member is no candidate."""
        is_tagged = False
        for key, value in stored.items() if self.literals else ():
            if (field := self.keys.get(key)) in self.literals:
                if value not in self.literals[field]:
                    return f"{self.name} expects another value in {key!r}"
                theirs = [value in one.literals[field] for one in members if one is not self and field in one.literals]
                is_tagged |= not any(theirs) if theirs else field in self.constants  # a shared `version` is no tag
        unknown = stored.keys() - self.keys.keys()
        return f"{self.name} has no field {min(unknown)!r}" if unknown and not is_tagged else None


class Chooser:
    def __init__(self, members: Sequence[Any]) -> None:
        self._everyone = range(len(members))
        self._rivals: dict[type, dict[int, _Record]] = {dict: {}, list: {}}  # by stored form, and position in the union
        for at, kind in enumerate(members):
            if (fields := fields_of(kind)) is not None:
                self._rivals[list if fields and fields[0].keys == (0,) else dict][at] = _Record(kind, fields)
        has_mapping = any((get_origin(one) or one) in (dict, Mapping) for one in members)
        self._rivals = {form: found for form, found in self._rivals.items() if len(found) + has_mapping > 1}

    def candidates(self, stored: Any) -> tuple[Iterable[int], list[str]]:
        """Return the positions of the members that may decode parsed JSON, and the objections to others."""
        if (records := self._rivals.get(type(stored))) is None:
            return self._everyone, []
        stored = dict(enumerate(stored)) if isinstance(stored, list) else stored
        missing, objections = {}, []
        for at, record in records.items():
            if objection := record.objection(stored, records.values()):
                objections.append(objection)
            else:
                missing[at] = record.written - {*map(record.keys.get, stored)}
        exact = [at for at in missing if not missing[at]]
        if not exact and all(
            missing[at] & records[at].constants for at in missing
        ):  # stored before the tags were added
            exact = [at for at in missing if missing[at] <= records[at].constants]
        return [*(exact or missing), *(at for at in self._everyone if at not in records)], objections

    def decode(self, decoders: Sequence[Decode], data: bytes) -> Any:
        stored = json.loads(data.decode()) if self._rivals else None
        (positions, errors), values, failures = self.candidates(stored), [], _FAILURES.get({})
        with _FAILURES.set(failures):
            for decode in (decoders[at] for at in positions):
                if (decode, data) not in failures:
                    try:
                        values.append(decode(data))
                        continue
                    except Exception as error:  # noqa: BLE001 # validators may raise anything, and it is reported below
                        failures[decode, data] = str(error)
                errors.append(failures[decode, data])
        if not values:
            advice = f"; to let readers ignore new fields, {TAG_ADVICE}" * any("has no field" in one for one in errors)
            raise ValueError(f"no member of the union matches: {'; '.join(errors)}"[:_ERROR_LENGTH_MAX] + advice)
        if len(values) > 1 and (plain := type(json.loads(data))) is not dict:  # text that looks like a UUID stays text
            values = [one for one in values if type(one) is plain] or values
        for other in values[1:]:
            if other != values[0]:
                raise ValueError(f"it matches both {type(values[0]).__name__} and {type(other).__name__}; {TAG_ADVICE}")
        return values[0]


chooser_of: Final[Callable[[tuple[Any, ...]], Chooser]] = lru_cache_of_any(256)(Chooser)
