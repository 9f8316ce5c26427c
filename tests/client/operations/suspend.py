"""Simulates a suspend of this machine, by advancing only the system's clocks that run during one."""

import sys
import time

import pytest

_RUNNING = ("CLOCK_MONOTONIC", "CLOCK_MONOTONIC_RAW") if sys.platform == "darwin" else ("CLOCK_BOOTTIME",)


def suspend(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    read, running = time.clock_gettime, [getattr(time, name) for name in _RUNNING]
    monkeypatch.setattr(time, "clock_gettime", lambda clock: read(clock) + (seconds if clock in running else 0))
