"""A `value_type` may be unhashable, as it is whenever its metadata is."""

from __future__ import annotations  # noqa: TID251 # many programs still have it

from dataclasses import dataclass
from typing import Annotated, Any

import pydantic
import pytest

from trioetcd.api import messages as m
from trioetcd.client import InvalidValue, decode_value
from trioetcd.client.operations.values import check_value_type, encode_value
from trioetcd.util.caches import lru_cache_of_any


@dataclass
class Unit:
    """A dataclass is unhashable by default."""

    name: str


Seconds = Annotated[int, Unit("s")]


@dataclass
class Job:
    timeout: Seconds


@dataclass
class Box[T]:
    item: T


class Model(pydantic.BaseModel):
    timeout: Seconds


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Seconds, 1),
        (Annotated[str, {"doc": "a name"}], "a"),
        (list[Seconds], [1]),
        (dict[str, Annotated[Job, []]], {"a": Job(1)}),
        (Job, Job(1)),
        (Annotated[Model, {}], Model(timeout=1)),
        (Box[Seconds], Box[Seconds](1)),
        (list[Box[Seconds]], [Box(1)]),
    ],
)
def test_a_value_reads_back(kind: Any, value: object) -> None:
    check_value_type(kind)
    for data in (encode_value(value, kind), encode_value(value)):
        assert decode_value(m.KeyValue(value=data), kind) == value


def test_constraints_apply_beside_unhashable_metadata() -> None:
    kind: Any = Annotated[pydantic.PositiveInt, Unit("s")]
    with pytest.raises(InvalidValue, match="greater than 0"):
        decode_value(m.KeyValue(value=b"0"), kind)
    with pytest.raises(ValueError, match=r"cannot be stored.*Gt\(gt=0\)"):
        encode_value(0, kind)


def test_a_record_is_checked_against_its_unhashable_type() -> None:
    with pytest.raises(ValueError, match="would not read back equal"):
        encode_value(Box[Seconds]("text"))


def test_unhashable_arguments_are_cached_and_evict_no_others() -> None:
    calls = []
    cached = lru_cache_of_any(2)(calls.append)
    for argument in (int, Seconds, Seconds, [], [], [], int):
        cached(argument)
    assert calls == [int, Seconds, [], [], []]
