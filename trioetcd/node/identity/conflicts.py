"""The current conflicts between histories, for the log, `endpoint status` and the metrics."""

import re
import shlex
from typing import Final, NamedTuple

import trio

from trioetcd.config import how_to_rejoin
from trioetcd.config.advice import Command, advise
from trioetcd.log import Logger

_HOW_TO_CHOOSE: Final = f"choose the history to keep, and stop each member of the other; then, {how_to_rejoin('NAME')}"

EXPIRY_SECONDS: Final = 15.0
"""A conflict is confirmed every few seconds while both sides run."""


def how_to_finish_restore(reason: str, data_dir: str = "DATA-DIR") -> str:
    """Return the cure if `reason` shows that a restore reached only some members, and otherwise an empty string.

    The reason is plain text, because any release may have stored it.
    """
    if not re.search("restored from (a snapshot|different snapshots)", reason):
        return ""
    return advise(
        "if a restore missed a member, or gave it another file or other options, stop that member, and give it the "
        "same as the others with ",
        Command(shlex.join(["trioetcd", "restore", "FILE", "--data-dir", data_dir])),
    )


def how_to_resolve(reason: str) -> str:
    """Return the remedy for a log line about a peer with another history."""
    cure = how_to_finish_restore(reason)
    return f"{cure}; otherwise, {_HOW_TO_CHOOSE}" if cure else _HOW_TO_CHOOSE


class Stop(NamedTuple):
    """This member must stop. If the reason `is_proven`, it is stored."""

    reason: str
    is_proven: bool
    has_lost_directory: bool = False
    is_listed: bool = True
    """Whether the other side lists this member, which decides how it can rejoin."""


class Conflicts:
    def __init__(self, log: Logger) -> None:
        self._log = log
        self._noted_at: dict[str, float] = {}

    def note(self, reason: str) -> None:
        if reason not in self.current():
            self._log.error("two clusters have accepted different writes", reason=reason, remedy=how_to_resolve(reason))
        self._noted_at[reason] = trio.current_time()

    def current(self) -> list[str]:
        oldest = trio.current_time() - EXPIRY_SECONDS
        self._noted_at = {reason: moment for reason, moment in self._noted_at.items() if moment > oldest}
        return sorted(self._noted_at)
