"""The current conflicts between histories, for the log, `endpoint status` and the metrics."""

from __future__ import annotations

from typing import Final

import trio

from trioetcd.config import how_to_rejoin
from trioetcd.log import Logger

HOW_TO_CHOOSE: Final = f"choose the history to keep, and stop each member of the other; then, {how_to_rejoin('NAME')}"

EXPIRY_SECONDS: Final = 15.0
"""A conflict is confirmed every few seconds while both sides run."""


class Conflicts:
    def __init__(self, log: Logger) -> None:
        self._log = log
        self._noted_at: dict[str, float] = {}

    def note(self, reason: str) -> None:
        if reason not in self.current():
            self._log.error("two clusters have accepted different writes", reason=reason, remedy=HOW_TO_CHOOSE)
        self._noted_at[reason] = trio.current_time()

    def current(self) -> list[str]:
        oldest = trio.current_time() - EXPIRY_SECONDS
        self._noted_at = {reason: moment for reason, moment in self._noted_at.items() if moment > oldest}
        return sorted(self._noted_at)
