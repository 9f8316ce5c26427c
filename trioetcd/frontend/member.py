"""The interface between the front end and its member."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from trioetcd.api.services import Rpc
from trioetcd.config.version import VersionInfo
from trioetcd.metrics import UNKNOWN_VERSION, RpcCalls
from trioetcd.node.calls import CallContext, TwoSteps
from trioetcd.node.limits.charges import CallLimiter
from trioetcd.node.methods import Method
from trioetcd.scheduling.slicing import Slices


class LeaderMonitor(Protocol):
    """Closes streams that require a leader when the member has none."""

    def on_leader_loss(self, context: CallContext, end: Callable[[], None]) -> AbstractContextManager[None]:
        """During the block, invoke `end` if the RPC requires a leader and the member has had none for too long."""
        ...


class Services(Protocol):
    """The service layer. A member's is `node.service.registry.Services`."""

    def method(self, rpc: Rpc) -> Method | None:
        """Return the method that authorizes and serves an RPC, or None if the RPC is not implemented."""
        ...

    def two_steps(self, rpc: Rpc) -> TwoSteps | None:
        """Return the two-step form of a unary RPC, or None if the RPC cannot start without blocking."""
        ...

    @property
    def limiter(self) -> CallLimiter:
        """Counts each call for its client, and enforces the client's limits."""
        ...

    @property
    def lease(self) -> LeaderMonitor:
        """The lease service, which also closes require-leader streams when the leader is lost."""
        ...


class FrontendMember(Protocol):
    """The parts of a member that the client listener uses."""

    @property
    def services(self) -> Services:
        """The service layer."""
        ...

    def version(self) -> VersionInfo:
        """Return the server and cluster versions."""
        ...

    def active_alarms(self) -> Sequence[str]:
        """Return the names of all active alarms in the cluster, such as NOSPACE and CORRUPT."""
        ...

    def has_leader(self) -> bool: ...

    def is_learner(self) -> bool: ...

    async def probe_read(self, *, serializable: bool) -> None:
        """Read one key without checking permissions. Raises ApiError on failure."""
        ...

    def count_check(self, page: str, name: str, *, ok: bool) -> None:
        """Record the result of one check of `livez` or `readyz`."""
        ...

    def count_health(self, *, ok: bool) -> None:
        """Record the result of a `/health` request in the metrics."""
        ...

    def rpc_calls(self, rpc: Rpc, client_version: str = UNKNOWN_VERSION) -> RpcCalls:
        """Return the metrics counters for an RPC and client version."""
        ...

    def metrics_text(self) -> bytes:
        """Return all metrics in the Prometheus text format."""
        ...

    def debug_vars(self) -> Mapping[str, object]:
        """Return the JSON-serializable variables for `/debug/vars`."""
        ...

    def debug_tasks(self, *, as_json: bool) -> Slices[bytes]:
        """Return the current task tree as text or JSON."""
        ...
