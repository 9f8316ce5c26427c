"""A cache for functions of an application's objects."""

from collections.abc import Callable
from functools import lru_cache, wraps
from typing import Any


class _Identity:
    """A key that equals only a key for the same object, which it keeps alive so that its ID is not reused."""

    def __init__(self, value: object) -> None:
        self.value = value

    def __hash__(self) -> int:
        return id(self.value)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Identity) and other.value is self.value


def is_hashable(value: object) -> bool:
    """Unlike `Hashable`, this also checks the parts of a value."""
    try:
        hash(value)
    except TypeError:
        return False
    return True


def lru_cache_of_any[T](size: int) -> Callable[[Callable[[Any], T]], Callable[[Any], T]]:
    """Like `lru_cache`, but the argument may be unhashable, as `Annotated[int, {"unit": "s"}]` is.

    Such an argument is cached by identity, and separately, so that short-lived ones evict no others.
    """

    def decorate(function: Callable[[Any], T]) -> Callable[[Any], T]:
        by_value = lru_cache(size)(function)
        by_identity = lru_cache(size)(lambda key: function(key.value))

        @wraps(function)
        def cached(argument: Any) -> T:
            return by_value(argument) if is_hashable(argument) else by_identity(_Identity(argument))

        return cached

    return decorate
