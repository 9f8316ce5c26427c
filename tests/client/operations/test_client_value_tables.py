"""Tables of typed values: fields that `==` ignores, and Pydantic types behind aliases."""

from __future__ import annotations  # noqa: TID251 # many programs still have it

import itertools
import math
import sys
import typing
from collections import deque, namedtuple
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypeVar  # noqa: TID251 # as below

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from trioetcd.api import messages as m
from trioetcd.client import InvalidValue, decode_value
from trioetcd.client.operations.values import encode_value

BY_NAME = {"__eq__": lambda self, other: self.name == other.name, "__hash__": lambda self: hash(self.name)}

T = TypeVar("T")


def read(data, kind):
    return decode_value(m.KeyValue(value=data), kind)


def record_of(**fields):
    return make_dataclass("Record", [*fields.items()])


def uncompared(kind, **options):
    return make_dataclass("Lax", [("name", str), ("f", kind, field(compare=False))], **options)


def model_of(kind, **namespace):
    return type("Lax", (pydantic.BaseModel,), {"__annotations__": {"name": str, "f": kind}, **namespace})


def with_inherited_equality(kind):
    base = make_dataclass("Base", [("name", str)], unsafe_hash=True)
    return make_dataclass("Lax", [("f", kind)], bases=(base,), eq=False)


LAX_CLASSES = {
    "compare=False": lambda kind: uncompared(kind, frozen=True),
    "compare=False without ==": lambda kind: uncompared(kind, eq=False),
    "dataclass with __eq__": lambda kind: make_dataclass("Lax", [("name", str), ("f", kind)], namespace=BY_NAME),
    "inherited __eq__": with_inherited_equality,
    "Struct with __eq__": lambda kind: msgspec.defstruct("Lax", [("name", str), ("f", kind)], namespace=BY_NAME),
    "model with __eq__": lambda kind: model_of(kind, **BY_NAME),
    "Pydantic dataclass": lambda kind: pydantic.dataclasses.dataclass(uncompared(kind, frozen=True), frozen=True),
    "attrs": lambda kind: attrs.make_class(
        "Lax", {"name": attrs.field(type=str), "f": attrs.field(type=kind, eq=False)}, frozen=True
    ),
    "NamedTuple with __eq__": lambda kind: type("Lax", (NamedTuple("Base", [("name", str), ("f", kind)]),), BY_NAME),
}
FIELDS = {
    "infinity": (float | None, 1.5, math.inf),
    "nan": (float | None, None, math.nan),
    "secret": (pydantic.SecretStr | None, None, pydantic.SecretStr("hunter2")),
    "infinity in a list": (list[float | None], [1.5], [1.5, math.inf]),
    "date": (Any, "text", date(2026, 1, 1)),
    "integer key": (Any, {"1": 1}, {1: 1}),
}


@dataclass
class Envelope(Generic[T]):  # noqa: UP046 # programs use both forms
    content: T


class Box(pydantic.BaseModel, Generic[T]):  # noqa: UP046 # likewise
    content: T


def in_field(make):
    def place(kind, value):
        outer = make(kind)
        return outer, outer(inner=value)

    return place


PLACES = {
    "alone": lambda kind, value: (kind, value),
    "list": lambda kind, value: (list[kind], [value]),
    "tuple": lambda kind, value: (tuple[kind, ...], (value,)),
    "nested": lambda kind, value: (dict[str, list[kind | None]], {"a": [None, value]}),
    "set": lambda kind, value: (frozenset[kind], frozenset([value])),
    "deque": lambda kind, value: (deque[kind], deque([value])),
    "NewType": lambda kind, value: (list[NewType("Alias", kind)], [value]),
    "dataclass": in_field(lambda kind: record_of(inner=kind)),
    "Struct": in_field(lambda kind: msgspec.defstruct("Outer", [("inner", kind)])),
    "TypedDict": in_field(lambda kind: TypedDict("Outer", {"inner": kind})),
    "model": in_field(lambda kind: pydantic.create_model("Outer", inner=(kind, ...))),
    "generic dataclass": lambda kind, value: (Envelope[kind], Envelope(value)),
    "generic model": lambda kind, value: (Box[kind], Box[kind](content=value)),
}


def is_supported(lax, place):
    """Neither library knows the other's classes, and a set needs `==`."""
    if lax in ("Struct with __eq__", "attrs"):
        return place not in ("model", "generic model", "deque")
    if lax in ("model with __eq__", "Pydantic dataclass"):
        return place != "Struct"
    return not (lax == "compare=False without ==" and place == "set")


@pytest.mark.parametrize("problem", FIELDS)
@pytest.mark.parametrize("lax", LAX_CLASSES)
def test_a_field_that_equality_ignores_is_stored_intact_or_refused(lax, problem):
    field_type, good, bad = FIELDS[problem]
    kind = LAX_CLASSES[lax](field_type)
    for name, place in PLACES.items():
        if is_supported(lax, name) and (problem == "infinity" or name in ("alone", "nested", "model")):
            outer, value = place(kind, kind(name="a", f=good))
            assert repr(read(encode_value(value, outer), outer)) == repr(value), name
            with pytest.raises(ValueError, match="would not read back equal") as raised:
                encode_value(place(kind, kind(name="a", f=bad))[1], outer)
            assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("lax", ["compare=False", "dataclass with __eq__", "Struct with __eq__"])
@pytest.mark.parametrize(
    "wrap", [lambda one: one, lambda one: {"a": [one]}, Envelope], ids=["alone", "dict", "generic"]
)
def test_an_ignored_field_is_checked_without_a_value_type(lax, wrap):
    kind = LAX_CLASSES[lax](float | None)
    assert b'{"name":"a","f":1.5}' in encode_value(wrap(kind("a", 1.5)))
    with pytest.raises(ValueError, match=r"the float at `\$.*\.f` would become NoneType"):
        encode_value(wrap(kind("a", math.inf)))


@dataclass(order=True)
class Prioritized[T]:
    priority: int
    item: T = field(compare=False)


class Task(pydantic.BaseModel):
    path: Path
    password: pydantic.SecretStr | None = None
    _cache: object = pydantic.PrivateAttr(default_factory=object)


@pytest.mark.parametrize("item", [Path("a"), Task(path=Path("a")), deque([1])], ids=["Path", "model", "deque"])
@pytest.mark.parametrize("is_subscripted", [False, True])
def test_an_ignored_generic_field_may_hold_a_class_that_msgspec_does_not_know(item, is_subscripted):
    kind = Prioritized[type(item)]
    value = (kind if is_subscripted else Prioritized)(1, item)
    assert repr(read(encode_value(value), kind)) == repr(value)


def test_a_model_in_an_ignored_generic_field_is_checked():
    with pytest.raises(ValueError, match="would become another SecretStr"):
        encode_value(Prioritized(1, Task(path=Path("a"), password=pydantic.SecretStr("hunter2"))))


def test_a_model_in_an_ignored_generic_field_may_exclude_a_field():
    class Job(pydantic.BaseModel):
        name: str
        attempts: int = pydantic.Field(0, exclude=True)

    assert encode_value(Prioritized(1, Job(name="a", attempts=3))) == b'{"priority":1,"item":{"name":"a"}}'


def test_the_equality_of_a_subclass_that_is_defined_later_hides_nothing():
    base = record_of(name=str, f=float | None)
    assert encode_value([base("a", 1.5)], list[base])
    lax = type("Lax", (base,), BY_NAME)
    assert encode_value([lax("a", 1.5)], list[base]) == b'[{"name":"a","f":1.5}]'
    with pytest.raises(ValueError, match="would become NoneType"):
        encode_value([lax("a", math.inf)], list[base])


def test_a_serializer_that_masks_an_ignored_field_is_refused():
    kind = model_of(Annotated[str, pydantic.PlainSerializer(lambda _: "***")], **BY_NAME)
    with pytest.raises(ValueError, match="would become another str"):
        encode_value(kind(name="a", f="hunter2"))


COUNTER = itertools.count()
RENEWALS = {
    "a counter": (int, lambda _: next(COUNTER)),
    "a constant": (int, lambda _: 0),
    "an increment": (int, lambda old: old + 1),
    "a time in an untyped field": (Any, lambda _: datetime(2026, 1, 1, tzinfo=UTC) + timedelta(next(COUNTER))),
    "a new secret": (pydantic.SecretStr, lambda _: pydantic.SecretStr(str(next(COUNTER)))),
}


@pytest.mark.parametrize("renewal", RENEWALS)
@pytest.mark.parametrize("library", ["dataclass", "Struct", "model"])
def test_an_ignored_field_that_the_class_sets_anew_is_stored_but_excuses_no_other(library, renewal):
    field_type, renew = RENEWALS[renewal]
    fields = [("name", str), ("f", field_type), ("rate", float | None)]

    def hook(self, *_):
        self.f = renew(self.f)

    if library == "model":
        kind = type("Lax", (pydantic.BaseModel,), {"__annotations__": dict(fields), "model_post_init": hook, **BY_NAME})
    else:
        make = make_dataclass if library == "dataclass" else msgspec.defstruct
        kind = make("Lax", fields, namespace={"__post_init__": hook, **BY_NAME})
    value = kind(name="a", f=pydantic.SecretStr("") if field_type is pydantic.SecretStr else 1, rate=1.5)
    if field_type is int:
        value.f = -5
    assert read(encode_value(value), kind).rate == 1.5
    value.rate = math.inf
    with pytest.raises(ValueError, match=r"`\$\.rate`"):
        encode_value(value)


def test_a_default_that_replaces_none_does_not_hide_infinity():
    def hook(self):
        self.f = self.f or 10.0

    with pytest.raises(ValueError, match="would become another float"):
        encode_value(uncompared(float | None, namespace={"__post_init__": hook})("a", math.inf))


def test_ignored_fields_that_lose_nothing_are_stored():
    assert encode_value(uncompared(list[int])("a", (1,))) == b'{"name":"a","f":[1]}'
    assert encode_value(model_of(int, f=pydantic.Field(0, exclude=True), **BY_NAME)(name="a", f=1)) == b'{"name":"a"}'
    cached = model_of(int, double=cached_property(lambda self: self.f * 2), **BY_NAME)(name="a", f=1)
    assert (cached.double, encode_value(cached)) == (2, b'{"name":"a","f":1}')
    stamp = field(init=False, compare=False, default_factory=COUNTER.__next__)
    stamped = make_dataclass("Stamped", [("f", int, stamp)])
    assert encode_value(Box[stamped](content=stamped()))
    assert encode_value([namedtuple("Point", "x")(1)], list[tuple[int]]) == b"[[1]]"  # noqa: PYI024 # it has no hints


def test_ignored_fields_that_are_declared_not_to_be_stored_may_differ():
    cache = attrs.field(type=dict, eq=False, init=False, factory=dict)
    private = attrs.make_class("Private", {"name": attrs.field(type=str), "_cache": cache})("a")
    private._cache["key"] = 1
    assert encode_value(private, type(private)) == b'{"name":"a"}'
    excluded = field(default=0, compare=False)
    plain = make_dataclass("Plain", [("f", Annotated[int, pydantic.Field(exclude=True)], excluded)])
    assert encode_value(Box[plain](content=plain(1))) == b'{"content":{}}'


class Array:
    """As in NumPy, `==` compares the items, and its result has no truth value."""

    __hash__ = None

    def __init__(self, items):
        self.items = items

    def __eq__(self, other):
        return self

    def __bool__(self):
        raise ValueError("the truth value of an array is ambiguous")


def test_an_ignored_field_that_cannot_be_compared_is_stored():
    array = Annotated[Array, pydantic.PlainValidator(Array), pydantic.PlainSerializer(lambda one: one.items)]
    assert encode_value(model_of(array, **BY_NAME)(name="a", f=[1, 2])) == b'{"name":"a","f":[1,2]}'


@pytest.mark.parametrize(
    "make",
    [
        lambda: record_of(f=int),
        lambda: msgspec.defstruct("Plain", [("f", int)]),
        lambda: pydantic.create_model("Plain", f=(int, ...)),
        lambda: attrs.make_class("Plain", {"f": attrs.field(type=int)}),
    ],
    ids=["dataclass", "Struct", "model", "attrs"],
)
@pytest.mark.parametrize("is_in_lax_record", [False, True])
def test_ordinary_records_are_not_compared_field_by_field(make, is_in_lax_record):
    kind = make()
    outer = uncompared(list[kind]) if is_in_lax_record else record_of(name=str, f=list[kind])

    def count_calls(size):
        value, calls = outer("a", [kind(f=1)] * size), []
        sys.setprofile(lambda frame, *_: calls.append("trioetcd/client" in frame.f_code.co_filename))
        try:
            encode_value(value)
        finally:
            sys.setprofile(None)
        return sum(calls)

    count_calls(1)
    assert count_calls(100) == count_calls(1)


# -- aliases


class Model(pydantic.BaseModel):
    tries: int = pydantic.Field(ge=0)


class Strict(pydantic.BaseModel, strict=True, extra="forbid"):
    day: date
    embedded: pydantic.Json[list[int]]

    @pydantic.computed_field
    def year(self) -> int:
        return self.day.year


@pydantic.dataclasses.dataclass
class Checked:
    tries: int = pydantic.Field(ge=0)


@pydantic.dataclasses.dataclass
class Converted:
    password: Annotated[pydantic.SecretStr, pydantic.PlainSerializer(pydantic.SecretStr.get_secret_value)]
    size: Annotated[int, pydantic.BeforeValidator(lambda text: int(str(text), 0))]


class Other(pydantic.BaseModel):
    name: str


class Level(Enum):
    LOW = 1


def type_statement(kind):
    return typing.TypeAliasType("Alias", kind)


type Noted[T] = Annotated[T, "a note"]
ALIASES = [
    pytest.param(lambda kind: NewType("Alias", kind), id="NewType"),
    pytest.param(type_statement, id="type"),
    pytest.param(lambda kind: NewType("Outer", type_statement(kind)), id="both"),
]
GENERIC_ALIASES = [pytest.param(lambda kind: Noted[kind], id="generic type")]
for_each_alias = pytest.mark.parametrize("alias", ALIASES)
TARGETS = {
    "model": (Model, Model(tries=1), {"tries": -1}),
    "strict model": (Strict, Strict(day=date(2026, 1, 1), embedded="[1]"), {"day": 1, "embedded": "[1]"}),
    "dataclass": (Checked, Checked(1), {"tries": -1}),
    "converting dataclass": (Converted, Converted(pydantic.SecretStr("a"), "0x10"), {"password": "a", "size": "x"}),
    "list of dataclasses": (list[Checked], [Checked(1)], [{"tries": -1}]),
    "union of models": (list[Model | Other], [Other(name="a")], [{"tries": -1}]),
    "constraint": (pydantic.PositiveInt, 1, -1),
    "class": (pydantic.HttpUrl, pydantic.HttpUrl("https://example.com/"), "no URL"),
}
SHAPES = {
    "alone": lambda one: one,
    "list": lambda one: [one],
    "tuple": lambda one: [one],
    "nested": lambda one: {"a": [one]},
    "dataclass": lambda one: {"inner": one},
    "TypedDict": lambda one: {"inner": one},
    "model": lambda one: {"inner": one},
}


@pytest.mark.parametrize("alias", [*ALIASES, *GENERIC_ALIASES])
@pytest.mark.parametrize("target", TARGETS)
def test_an_alias_is_stored_and_validated_like_its_target(alias, target):
    kind, item, invalid = TARGETS[target]
    for name, shape in SHAPES.items():
        direct, value = PLACES[name](kind, item)
        stored = encode_value(value, direct)
        aliased, value = PLACES[name](alias(kind), item)
        assert (encode_value(value, aliased), read(stored, aliased)) == (stored, value), name
        if target != "constraint" or name not in ("dataclass", "TypedDict"):  # these do not check their fields
            with pytest.raises(InvalidValue):
                read(msgspec.json.encode(shape(invalid)), aliased)


@for_each_alias
@pytest.mark.parametrize("target", ["model", "strict model", "dataclass"])
@pytest.mark.parametrize(
    ("other_type", "other", "stored"),
    [
        (bytes, b"\xff", "/w=="),
        (NewType("Blob", bytes), b"abcd", "YWJjZA=="),
        (pydantic.Base64Bytes, b"abcd", "YWJjZA=="),
        (pydantic.Base64Str, "abcd", "abcd"),
        (pydantic.Json[list[int]], [1], [1]),
        (Iterable[int], [1], [1]),
        (timedelta, timedelta(400), "P400D"),
        (Decimal, Decimal("inf"), "Infinity"),
        (dict[Level, str], {Level.LOW: "a"}, {"1": "a"}),
        (Mapping[Literal[1], str], {1: "a"}, {"1": "a"}),
    ],
)
def test_the_fields_beside_an_alias_are_stored_as_in_0_8_0(alias, target, other_type, other, stored):
    kind, item, invalid = TARGETS[target]
    outer = record_of(inner=alias(kind), other=other_type)
    data = encode_value(outer(item, other))
    assert (msgspec.json.decode(data)["other"], read(data, outer)) == (stored, outer(item, other))
    with pytest.raises(InvalidValue):
        read(msgspec.json.encode({"inner": invalid, "other": stored}), outer)


@for_each_alias
def test_a_field_without_init_beside_an_alias_keeps_its_stored_value(alias):
    outer = make_dataclass("Outer", [("inner", alias(Model)), ("count", int, field(init=False, default=0))])
    stored = b'{"inner":{"tries":1},"count":3}'
    value = read(stored, outer)
    assert (value.count, encode_value(value)) == (3, stored)


@for_each_alias
def test_an_alias_of_bytes_beside_a_pydantic_dataclass_is_stored_as_in_0_8_0(alias):
    outer = record_of(inner=Checked, other=alias(bytes))
    assert msgspec.json.decode(encode_value(outer(Checked(1), b"abcd")))["other"] == "abcd"


@for_each_alias
@pytest.mark.parametrize("kind", [Model, Checked])
def test_a_struct_can_hold_an_alias_of_a_pydantic_type(alias, kind):
    outer = msgspec.defstruct("Outer", [("inner", alias(kind))])
    assert read(encode_value(outer(kind(tries=1))), outer) == outer(kind(tries=1))
    with pytest.raises(InvalidValue):
        read(b'{"inner":{"tries":-1}}', outer)


def test_recursive_undefined_and_text_aliases():
    names = {"Checked": Checked}
    exec("type Tree = dict[str, Tree] | list[Checked]\ntype Lost = Missing\ntype Name = str", names)
    tree = names["Tree"]
    kind = list[tree]
    assert read(encode_value([{"a": [Checked(1)]}], kind), kind) == [{"a": [Checked(1)]}]
    with pytest.raises(InvalidValue):
        read(b'[{"a":[{"tries":-1}]}]', kind)
    with pytest.raises(TypeError, match="Lost cannot be a value_type"):
        read(b"1", names["Lost"])
    assert read(encode_value("a", names["Name"]), names["Name"]) == "a"
