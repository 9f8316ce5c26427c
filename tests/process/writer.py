"""Writes in the background during a test, and records the acknowledged writes."""

import threading
from collections.abc import Callable
from typing import Self

from tests.process.client import Refused
from trioetcd.client import EtcdError


class Writer:
    """Calls `put` with keys "1", "2", ... in a thread. `failures` has the errors of unacknowledged writes."""

    def __init__(self, put: Callable[[str], object]) -> None:
        self._put = put
        self.acknowledged: list[str] = []
        self.failures: list[str] = []
        self._ends = threading.Event()
        self._thread = threading.Thread(target=self._write)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ends.set()
        self._thread.join()

    def _write(self) -> None:
        number = 0
        while not self._ends.wait(0.01):
            number += 1
            try:
                self._put(f"{number}")
                self.acknowledged.append(f"{number}")
            except (EtcdError, OSError, Refused) as error:
                self.failures.append(f"{error}")
                self._ends.wait(0.05)
