"""The replicated downgrade target. While it is set, members running the target version may join the cluster."""

from trioetcd.storage.engine import Reader
from trioetcd.storage.internal_ops import DowngradeSet
from trioetcd.storage.schema import META_DOWNGRADE
from trioetcd.storage.state_component import Component
from trioetcd.storage.writes import PendingWrites


class Downgrade(Component):
    """Holds the target version (`X.Y.0`), or None. Modified only by applying log entries."""

    def __init__(self, *, engine: Reader, writes: PendingWrites) -> None:
        self._writes = writes
        raw = engine.get(META_DOWNGRADE)
        self.target: str | None = None if raw is None else raw.decode()
        self.changes = {DowngradeSet: self._set}

    def _set(self, request: DowngradeSet) -> None:
        if request.target:
            self.begin(request.target)
        else:
            self.end()

    def begin(self, target: str) -> None:
        self.target = target
        self._writes.put(META_DOWNGRADE, target.encode())

    def end(self) -> None:
        self.target = None
        self._writes.delete(META_DOWNGRADE)

    def digest_items(self) -> list[object]:
        return [self.target]
