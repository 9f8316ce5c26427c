"""The texts in a standby's `error`, which `standby status` shows and later commands read.

The field starts with `FENCED` if another standby has taken over. The rest is the latest failure. Any failure other than
the ones named here is a divergence, which keeps a replicator from resyncing until the hashes have matched again.
"""

from __future__ import annotations

from typing import Final

from trioetcd.storage.standby import ABANDONED

FENCED: Final = (
    "the source was fenced for another standby. If that standby was promoted, pass it to `trioetcd standby follow` as "
    "--source-endpoints."
)
REJECTED: Final = "the replicator was rejected: "
BLOCKED: Final = "replication is blocked: "
UNFINISHED: Final = "`standby rejoin` has not finished copying the source's data"
UNPROVEN: Final = (
    "the source has compacted the changes that this cluster lacks, and nothing proves that it has the same history"
)
_WRONG_CLUSTER: Final = "the source is cluster "  # ends when the endpoints are corrected
_COMPACTED: Final = "the source was compacted past"  # recorded by 0.3.0, which could not resync

TRUST_ADVICE: Final = (
    "If you are sure that it was not wiped or restored, pass --trust-source to `trioetcd standby follow`"
)
DISCARD_ADVICE: Final = (
    "Save a snapshot if you need this cluster's data, then run `trioetcd standby rejoin --discard-local-data`"
)


def is_fenced(error: str) -> bool:
    return error.startswith(FENCED)


def failure_in(error: str) -> str:
    return error.removeprefix(FENCED).lstrip()


def divergence_in(error: str) -> str:
    """Return the recorded divergence without its advice, or an empty string."""
    failure = failure_in(error).removesuffix(f". {DISCARD_ADVICE}")
    others = (REJECTED, BLOCKED, ABANDONED, UNFINISHED, UNPROVEN, _WRONG_CLUSTER, _COMPACTED)
    return "" if failure.startswith(others) else failure
