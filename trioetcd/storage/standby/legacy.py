"""Reads the state that releases up to 0.5.0 stored, which was only the text of `StandbyResponse.error`.

This is the only code that decides by one of our own messages. It is used for stored state, for the reports of earlier
replicators, and for the responses of earlier members. The texts below are what those releases wrote, so they must never
change. Those releases also read today's `State.message` after a rollback, and take any other text for a divergence.
"""

from __future__ import annotations

from typing import Final

from trioetcd.api.standby import Phase
from trioetcd.storage.standby.states import State

_FENCED: Final = (
    "the source was fenced for another standby. If that standby was promoted, pass it to `trioetcd standby follow` as "
    "--source-endpoints."
)
_ADVICE: Final = (
    ". Save a snapshot if you need this cluster's data, then run `trioetcd standby rejoin --discard-local-data`"
)
_PHASES: Final = {
    "`standby rejoin` has not finished copying the source's data": Phase.REJOINING,
    "replication is blocked: ": Phase.BLOCKED,
    "the resync was abandoned, and the standby kept its data: ": Phase.BLOCKED,
    "the replicator was rejected: ": Phase.REJECTED,
    "the source has compacted the changes that this cluster lacks, and nothing proves": Phase.UNPROVEN,
    "the source is cluster ": Phase.UNPROVEN,
    "the source was compacted past": Phase.UNPROVEN,
}


def read_error(error: str) -> State:
    failure = error.removeprefix(_FENCED).lstrip().removesuffix(_ADVICE)
    known = (phase for start, phase in _PHASES.items() if failure.startswith(start))
    return State(next(known, Phase.DIVERGED if failure else Phase.FOLLOWING), failure, error.startswith(_FENCED))


def is_unready_member(message: str) -> bool:
    """Return whether 0.4.0 refused a resync because of a member. Its status code does not tell that from an outage."""
    return message.startswith("etcdserver: member ")
