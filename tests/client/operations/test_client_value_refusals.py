"""A value that cannot be stored gets a plain error that names the field and a way out."""

import io
import math
import re
from collections.abc import Callable
from dataclasses import InitVar, dataclass, make_dataclass
from enum import Enum
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from trioetcd.api import messages as m
from trioetcd.client import decode_value, put_op


class Plain:
    pass


class Size(msgspec.Struct):
    width: int = 1


class User(pydantic.BaseModel):
    name: str = "a"


class Row(TypedDict):
    size: int


class Point(NamedTuple):
    x: Any


class Shape(Enum):
    SQUARE = (1, 1)


@dataclass
class Inner:
    bad: Any


LOOP: list[Any] = []
LOOP.append(LOOP)
MAKERS = {
    "dataclass": lambda kind, value: make_dataclass("Job", [("good", int), ("bad", kind)])(1, value),
    "Struct": lambda kind, value: msgspec.defstruct("Job", [("good", int), ("bad", kind)])(1, value),
    "model": lambda kind, value: pydantic.create_model(
        "Job", __config__={"arbitrary_types_allowed": True}, good=(int, ...), bad=(kind, ...)
    ).model_construct(good=1, bad=value),
    "dict": lambda _, value: {"good": 1, "bad": value},
}
ANYWHERE = {
    "a plain class": (Plain | None, Plain()),
    "an untyped object": (Any, object()),
    "a function": (Callable[[], int], len),
    "a file": (io.BytesIO, io.BytesIO()),
    "a tuple as a key": (dict[tuple[int, int], str], {(1, 2): "a"}),
    "an item": (list[Plain], [Plain()]),
    "a named tuple's item": (Point, Point(Plain())),
    "half of a character": (str, "\ud800"),
    "a cycle": (list, LOOP),
    "nan": (float, math.nan),
    "a tuple in an enumeration": (Shape, Shape.SQUARE),
    "a struct beside a model": (tuple[Size, User], (Size(), User())),
}
DECLARED = {
    "another type": (int, "secret"),
    "another type of item": (list[Row], [{"size": "secret"}]),
}
WITHOUT_PYDANTIC = {
    "an undefined name": ("list[Missing]", []),
    "prose": ("the size in bytes", 1),
    "text that would win": (UUID | str, UUID(int=1)),
    "bytes beside a model": (tuple[bytes, User], (b"", User())),
}
CASES = ANYWHERE | DECLARED | WITHOUT_PYDANTIC
LIBRARY_WORDS = r"Expected `|Input should|Encoding objects|Unable to|Cannot check|arbitrary_types|codec|pydantic\.dev"


def refusal(value):
    with pytest.raises(ValueError, match=r"^this value cannot be stored, because ") as raised:
        put_op("k", value)
    assert raised.type is ValueError
    assert not re.search(f"{LIBRARY_WORDS}|secret", str(raised.value))
    assert re.search(r"; (use|convert|store|define|declare|change) ", str(raised.value))
    return str(raised.value)


@pytest.mark.parametrize(
    ("library", "cases"), [("dataclass", CASES), ("Struct", CASES), ("model", ANYWHERE | DECLARED), ("dict", ANYWHERE)]
)
def test_the_error_names_the_field(library, cases):
    for name, (kind, value) in cases.items():
        assert re.search(r"`(\$|Job)\.bad\b", refusal(MAKERS[library](kind, value))), name


def test_the_innermost_field_is_named():
    assert "the Plain at `$.bad.a.1.bad`" in refusal(Inner({"a": [Inner(1), Inner(Plain())]}))
    broken = make_dataclass("Broken", [("good", int), ("size", "Missing")])
    assert "`Broken.size` is not defined" in refusal(MAKERS["dataclass"](list[broken], []))
    with pytest.raises(TypeError, match=r"Broken cannot be a value_type: .*`Broken\.size` is not defined"):
        decode_value(m.KeyValue(value=b"{}"), broken)


def test_a_field_that_pydantic_does_not_know_is_named_beside_a_model():
    kind = make_dataclass("Job", [("user", User), ("size", Size)])
    assert "does not know the type of the field `Job.size`" in refusal(kind(User(), Size()))


def test_a_field_with_a_serializer_of_its_own_is_not_blamed():
    class Job(pydantic.BaseModel, arbitrary_types_allowed=True):
        good: Plain
        bad: Any
        _write = pydantic.field_serializer("good")(lambda _self, _value: 1)

    assert "`$.bad`" in refusal(Job(good=Plain(), bad=Plain()))


def test_the_message_of_the_applications_own_check_is_kept():
    def check(self):
        if self.tries < 0:
            raise LookupError("tries must not be negative")

    job = make_dataclass("Job", [("tries", int)], namespace={"__post_init__": check})(1)
    job.tries = -1
    assert "tries must not be negative" in refusal(job)
    assert "'seed'" in refusal(make_dataclass("Job", [("seed", InitVar[int])])(1))


@pytest.mark.parametrize("wrap", [lambda one: [one], Inner], ids=["list", "record"])
def test_a_value_that_is_nested_too_deeply_is_refused(wrap):
    value = None
    for _ in range(50_000):
        value = wrap(value)
    assert "nested too deeply" in refusal(value)


@pytest.mark.parametrize(("kind", "value"), [(str, str(UUID(int=1))), (UUID, UUID(int=1))])
def test_both_ways_out_of_a_union_with_text_work(kind, value):
    for job in (MAKERS["dataclass"](kind, value), MAKERS["dataclass"](UUID | str, str(value))):
        assert decode_value(put_op("k", job).request_put, type(job)) == job
