"""A client that keeps writing new keys, and remembers which writes were acknowledged."""

import itertools
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from tests.harness.calls import wait_for
from tests.kubelet.node import SECONDS_MAX
from trioetcd.client import EtcdError, Tls
from trioetcd.client.blocking import connect

PREFIX = "written/"


class Writer:
    def __init__(self, endpoints: Sequence[str], tls: Tls | None, credentials: tuple[str, str] | None = None) -> None:
        self.acknowledged: list[tuple[str, int]] = []
        """Each key, which is also its value, with the revision of its write."""
        self.failures = 0
        self._endpoints = endpoints
        self._connect = partial(connect, tls=tls, credentials=credentials)
        self._numbers = itertools.count()

    @contextmanager
    def writing(self) -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            self._task = pool.submit(self._write, stop)
            try:
                self.wait_for_a_write()
                yield
            finally:
                stop.set()
            self._task.result()

    def _write(self, stop: threading.Event) -> None:
        with self._connect(self._endpoints, timeout=10) as client:
            while not stop.wait(0.2):
                key = f"{PREFIX}{next(self._numbers)}"
                try:
                    self.acknowledged.append((key, client.put(key, key).header.revision))
                except EtcdError:
                    self.failures += 1

    def wait_for_a_write(self) -> None:
        count = len(self.acknowledged)

        def has_written() -> bool | None:
            assert not self._task.done(), self._task.result()
            return len(self.acknowledged) > count or None

        wait_for(has_written, "a write to succeed", seconds_max=SECONDS_MAX, every=0.2)

    def verify(self, members: Sequence[str]) -> None:
        """Check that the cluster accepts writes, and that each member has every acknowledged write at its revision."""
        self.wait_for_a_write()
        expected = list(self.acknowledged)
        revisions = [revision for _, revision in expected]
        assert revisions == sorted(set(revisions)), "a revision was used twice, or went backward"
        for member in members:
            with self._connect([member], timeout=120) as client:
                pairs = client.scan(PREFIX, prefix=True)
                stored = {(one.key.decode(), one.mod_revision) for one in pairs if one.key == one.value}
            lost = [one for one in expected if one not in stored]
            assert not lost, f"{member} lacks {len(lost)} of {len(expected)} acknowledged writes, first {lost[0]}"

    def forget(self, first: int, last: int) -> None:
        """Expect a restore to discard the writes after the `first` ones, up to the `last`."""
        del self.acknowledged[first:last]
