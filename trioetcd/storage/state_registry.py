"""The registry of replicated state components other than keys and leases.

Each entry becomes a `StateMachine` attribute. To add a component, add an entry here, an annotation on `StateMachine`,
its prefixes in `schema.py` and its requests in `requests.py`.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from trioetcd.storage.alarms import Alarms
from trioetcd.storage.auth.store import AuthStore
from trioetcd.storage.downgrade import Downgrade
from trioetcd.storage.engine import Reader
from trioetcd.storage.identity.lineage import LineageStore
from trioetcd.storage.leases import Leases
from trioetcd.storage.members import Membership
from trioetcd.storage.standby import Standby
from trioetcd.storage.state_component import Component
from trioetcd.storage.v2.store import V2Store
from trioetcd.storage.writes import PendingWrites


class ComponentContext(NamedTuple):
    """The dependencies needed to construct a `Component`."""

    engine: Reader
    writes: PendingWrites
    leases: Leases


COMPONENTS: Final[dict[str, Callable[[ComponentContext], Component]]] = {
    "members": lambda of: Membership(engine=of.engine, writes=of.writes),
    "alarms": lambda of: Alarms(engine=of.engine, writes=of.writes),
    "auth": lambda of: AuthStore(engine=of.engine, writes=of.writes, leases=of.leases),
    "downgrade": lambda of: Downgrade(engine=of.engine, writes=of.writes),
    "v2": lambda of: V2Store(engine=of.engine, writes=of.writes),
    "standby": lambda of: Standby(engine=of.engine, writes=of.writes),
    "lineage": lambda of: LineageStore(engine=of.engine, writes=of.writes),
}
