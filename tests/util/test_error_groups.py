"""Unwrapping the exception groups that nurseries raise."""

import pytest
import trio

from trioetcd.util.error_groups import first_error, leaves, sole_error


def test_nested_groups_are_unwrapped_by_one_level_or_completely() -> None:
    first, second, third = ValueError(), KeyError(), OSError()
    inner = ExceptionGroup("inner", [first, second])
    outer = ExceptionGroup("outer", [inner, third])
    assert sole_error(outer) is inner
    assert first_error(outer) is first_error(first) is first
    assert [*leaves(outer), *leaves(third)] == [first, second, third, third]


async def test_an_error_is_preferred_to_the_cancellation_that_it_caused() -> None:
    with trio.CancelScope() as scope:
        scope.cancel()
        with pytest.raises(trio.Cancelled) as caught:
            await trio.lowlevel.checkpoint()
    error = ValueError()
    assert first_error(BaseExceptionGroup("", [caught.value, ExceptionGroup("", [error])])) is error
    assert sole_error(BaseExceptionGroup("", [caught.value])) is caught.value
