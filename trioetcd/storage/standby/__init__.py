"""The replicated state of a standby: a cluster whose data changes only by replaying another cluster's history.

`states` defines the states and their transitions, and `component` applies the requests of the Standby RPC. `notes` and
`legacy` keep the stored state compatible with earlier releases. `resync` builds a new engine from a snapshot of the
source, and `votes` decides whether the members install it.
"""

from __future__ import annotations

from trioetcd.storage.standby.component import BUMP_MAX, NOT_STANDBY, READ_ONLY, Standby

__all__ = ["BUMP_MAX", "NOT_STANDBY", "READ_ONLY", "Standby"]
