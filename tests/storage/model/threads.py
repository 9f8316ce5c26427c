"""Runs another thread's work between two lines of the engine, where a real race would need luck."""

import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from random import Random
from types import FrameType
from typing import Any

_BLOCKED_SECONDS = 0.03
_LINE_SHARE = 0.25


def interleave(work: Callable[[], object], other: Callable[[], object], seed: float, *, may_block: bool) -> None:
    """Run `work`, and pause it before some of its lines while another thread runs `other`.

    If `other` `may_block` on a lock that `work` holds, `work` continues after a short wait.
    """
    random, seen = Random(seed), set()
    calls: list[Future[object]] = []

    def trace_line(frame: FrameType, event: str, _: object) -> Any:
        line = frame.f_code, frame.f_lineno, event
        if line not in seen and (not calls or calls[-1].done()):
            seen.add(line)
            if random.random() < _LINE_SHARE:
                calls.append(pool.submit(other))
                wait(calls[-1:], _BLOCKED_SECONDS if may_block else None)
        return trace_line

    def trace_call(frame: FrameType, *_: object) -> Any:
        return trace_line if "/storage/engine/" in frame.f_code.co_filename else None

    with ThreadPoolExecutor(1) as pool:
        previous = sys.gettrace()
        sys.settrace(trace_call)
        try:
            work()
        finally:
            sys.settrace(previous)
    for call in calls:
        call.result()
