"""What a spawned process sees of its operating system: its host name, PID, variables and signals.

Each stand-in acts as the real function outside a process, and in a forked child. It needs no other state, so one that
outlives the test does no harm.

Libraries compare PIDs to detect a fork, and pass them to the kernel. So installed code, which includes the standard
library, keeps the real PID. A simulated one is above Linux's limit, and never names a real process.
"""

from __future__ import annotations

import os
import platform
import signal
import site
import socket
import sys
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from trioetcd.testing.aio.runs import OWNER, SIGNALS, Run
from trioetcd.testing.rebinding import rebound

_PSUTIL: Final = None if find_spec("psutil") is None else import_module("psutil")
_ENVIRON: Final = os.environ
_REAL_PID: Final = (os.getpid,)  # in a tuple, where `rebound` does not replace it
_INSTALLED: Final = ("<frozen", sysconfig.get_path("stdlib"), site.getusersitepackages(), *site.getsitepackages())


def _current() -> Run | None:
    return run if (run := OWNER.get()) is not None and run.real_pid == _REAL_PID[0]() else None


class _StandIn:
    """In a process, calls `simulate(run, real, ...)`. A plain function would become a method in a class."""

    def __init__(self, real: Callable[..., Any], simulate: Callable[..., Any]) -> None:
        self.real, self._simulate = (real,), simulate
        self.__module__, self.__name__ = real.__module__, real.__name__

    def __call__(self, *args: Any, **options: Any) -> Any:
        if (run := _current()) is None:
            return self.real[0](*args, **options)
        return self._simulate(run, self.real[0], *args, **options)

    def __reduce__(self) -> tuple[Any, ...]:
        return _stand_in, (self.__name__,)


def _stand_in(name: str) -> _StandIn:
    return next(one for one in _STAND_INS if one.__name__ == name)


def _getpid(run: Run, real: Any) -> Any:
    caller = sys._getframe(2)  # noqa: SLF001 # documented
    module = str(caller.f_globals.get("__name__"))
    is_library = module.startswith("trioetcd.") or caller.f_code.co_filename.startswith(_INSTALLED)
    return real() if is_library else run.pid


def _host(run: Run, _: Any) -> str:
    return run.host


def _fqdn(run: Run, real: Any, name: str = "") -> Any:
    return run.host if name in {"", run.host} else real(name)


def _look_up(run: Run, real: Any, host: Any, *args: Any, **options: Any) -> Any:
    """Programs find their own address with `gethostbyname(gethostname())`."""
    return real(run.address if host == run.host else host, *args, **options)


def _getsignal(run: Run, real: Any, signalnum: int) -> Any:
    return run.handlers.get(signalnum, signal.SIG_DFL) if signalnum in SIGNALS else real(signalnum)


def _signal(run: Run, real: Any, signalnum: int, handler: Any) -> Any:
    if signalnum not in SIGNALS:  # such as SIGALRM, which the kernel sends
        return real(signalnum, handler)
    earlier, run.handlers[signalnum] = run.handlers.get(signalnum, signal.SIG_DFL), handler
    return earlier


def _raise_signal(run: Run, real: Any, number: int) -> Any:
    return run.signal(number) if number in SIGNALS else real(number)


def _kill(run: Run, real: Any, pid: int, number: int) -> Any:
    if (pid == run.pid and number) or (pid == run.real_pid and number in SIGNALS):
        return run.signal(number)
    return real(run.real_pid if pid == run.pid else pid, number)


_STAND_INS: Final = (
    _StandIn(os.getpid, _getpid),
    *(_StandIn(one, _host) for one in (socket.gethostname, platform.node)),
    _StandIn(socket.getfqdn, _fqdn),
    *(_StandIn(one, _look_up) for one in (socket.gethostbyname, socket.gethostbyname_ex, socket.getaddrinfo)),
    _StandIn(signal.getsignal, _getsignal),
    _StandIn(signal.signal, _signal),
    _StandIn(signal.raise_signal, _raise_signal),
    _StandIn(os.kill, _kill),
)


def _own_variables() -> dict[str, str]:
    return {} if (run := _current()) is None else run.env


class _Environ(type(_ENVIRON)):  # type: ignore[misc] # its name is private
    """`os.environ`, with the variables of the caller's process on top. All others stay shared."""

    def __getitem__(self, name: str) -> Any:
        return own[name] if name in (own := _own_variables()) else super().__getitem__(name)

    def __setitem__(self, name: str, value: str) -> None:
        (own.__setitem__ if name in (own := _own_variables()) else super().__setitem__)(name, value)

    def __delitem__(self, name: str) -> None:
        (own.__delitem__ if name in (own := _own_variables()) else super().__delitem__)(name)

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys([*super().__iter__(), *_own_variables()]))

    def __len__(self) -> int:
        return sum(1 for _ in self)


@contextmanager
def separate_systems() -> Iterator[None]:
    """Install the stand-ins during the block. A function that a fixture has already mocked stays as it is."""
    with ExitStack() as stack:
        stack.enter_context(rebound({one.real[0]: one for one in _STAND_INS}, except_in=frozenset()))
        stack.callback(setattr, _ENVIRON, "__class__", type(_ENVIRON))
        _ENVIRON.__class__ = _Environ
        if _PSUTIL is not None:
            original = _PSUTIL.Process.__init__

            def init(self: object, pid: int | None = None) -> None:
                original(self, None if (run := _current()) is not None and pid == run.pid else pid)

            stack.callback(setattr, _PSUTIL.Process, "__init__", original)
            _PSUTIL.Process.__init__ = init
        yield
