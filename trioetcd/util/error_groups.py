"""Unwraps exception groups. Every nursery wraps its tasks' errors in one, even if only one task failed."""

from collections.abc import Iterator
from typing import cast

import trio


def leaves[Error: BaseException](error: Error) -> Iterator[Error]:
    """Yield every exception in nested groups, or `error` itself if it is not a group."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaves(cast("Error", inner))
    else:
        yield error


def sole_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first exception in the group, preferring real errors to the cancellations that they caused.

    This removes only one nursery's wrapping, so a group that the caller's own code raised reaches the caller intact.
    """
    errors = [error for error in group.exceptions if not isinstance(error, trio.Cancelled)]
    return (errors or group.exceptions)[0]


def first_error(error: BaseException) -> BaseException:
    """Apply `sole_error` until the result is not a group."""
    while isinstance(error, BaseExceptionGroup):
        error = sole_error(error)
    return error
