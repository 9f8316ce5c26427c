"""A timeout that measures progress, for exchanges such as "look up, connect, handshake, request".

The caller chooses the timeout, and the code that performs each step announces it:

    with step_timeout(2.0, "connecting to the peer"):
        stream = await dialer.dial(url)     # calls `begin_step` for the DNS lookup, for TCP and for TLS

Each step gets the full timeout, and the error names the step that stalled. The steps are several layers below the
caller, behind interfaces that users can implement, so the timeout is found through a context variable.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

import trio

LOOKUP_SECONDS: Final = 15.0
"""The timeout for a DNS lookup. By default, a resolver spends 5 s on each name server that is down."""


@dataclass(kw_only=True)
class _Timer:
    step_seconds: float
    lookup_seconds: float
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    message: str = ""


_timer: Final[ContextVar[_Timer | None]] = ContextVar("step timer", default=None)


@contextmanager
def step_timeout(seconds: float, first_step: str, *, lookup_seconds: float = LOOKUP_SECONDS) -> Iterator[None]:
    """Raise `TimeoutError` if a step of the block takes longer than `seconds`, or a lookup longer than both limits."""
    timer = _Timer(step_seconds=seconds, lookup_seconds=max(seconds, lookup_seconds))
    with _timer.set(timer):
        begin_step(first_step)
        with timer.scope:
            yield
    if timer.scope.cancelled_caught:
        raise TimeoutError(timer.message)


def begin_step(step: str, *, is_lookup: bool = False) -> None:
    """Restart the innermost `step_timeout`, if there is one."""
    timer = _timer.get()
    if timer is not None and not timer.scope.cancel_called:
        seconds = timer.lookup_seconds if is_lookup else timer.step_seconds
        timer.scope.deadline = trio.current_time() + seconds
        timer.message = f"{step} did not finish within {seconds:g} s"
