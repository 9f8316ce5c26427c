"""The base class for components of the replicated state."""

from collections.abc import Callable, Mapping
from typing import Any, Self


class Component:
    """A component of the replicated state, held in memory and under its own engine prefixes.

    It is modified only by applying log entries. `changes` maps request types to handlers. The state machine fills in
    response headers.
    """

    changes: Mapping[type, Callable[[Any], object]]

    def digest_items(self) -> list[object]:
        """Return the state that must match on all members."""
        raise NotImplementedError

    def take_over(self, before: Self) -> None:
        """Adopt the listeners of the instance that a snapshot replaced."""
