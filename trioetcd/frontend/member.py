"""The interface between the front end and its member."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from trioetcd.api.services import Rpc
from trioetcd.config.version import VersionInfo
from trioetcd.metrics import UNKNOWN_VERSION, RpcCalls
from trioetcd.node.calls import CallContext, TwoSteps


class Following(Protocol):
    """Ends streams that require a leader when the member has none."""

    def following(self, context: CallContext, end: Callable[[], None]) -> AbstractContextManager[None]:
        """During the block, call `end` if the call requires a leader and there has been none for too long."""
        ...


class Services(Protocol):
    """The service layer."""

    def method(self, rpc: Rpc) -> Callable[..., Any] | None:
        """The function that serves an RPC and checks permissions; None for an RPC that is not built (refused by name).

        A unary RPC has a coroutine function of request and context; an RPC that streams only answers has an async
        generator function of the same. `LeaseKeepAlive` answers each request as if it were unary. `Watch` takes a
        context and returns a context manager, which opens the session.
        """
        ...

    def two_steps(self, rpc: Rpc) -> TwoSteps | None:
        """The two steps of a unary RPC that can start without waiting; None for others."""
        ...

    @property
    def lease(self) -> Following:
        """The lease service, which also ends streams that require a leader when there is none."""
        ...


class FrontendMember(Protocol):
    """One member, as its client listener sees it."""

    @property
    def services(self) -> Services:
        """The service layer."""
        ...

    def version(self) -> VersionInfo:
        """Versions of this program and of the cluster."""
        ...

    def active_alarms(self) -> Sequence[str]:
        """Names of the alarms that are raised anywhere in the cluster: NOSPACE, CORRUPT."""
        ...

    def has_leader(self) -> bool:
        """True if this member knows a leader."""
        ...

    def is_learner(self) -> bool:
        """True if this member does not vote."""
        ...

    async def probe_read(self, *, serializable: bool) -> None:
        """Read one key as a client would, permissions apart; raises ApiError when that fails."""
        ...

    def count_check(self, page: str, name: str, *, ok: bool) -> None:
        """Record the result of one check of `livez` or `readyz`."""
        ...

    def count_health(self, *, ok: bool) -> None:
        """Count one answer of `/health`."""
        ...

    def rpc_calls(self, rpc: Rpc, client_version: str = UNKNOWN_VERSION) -> RpcCalls:
        """The counters of an RPC's calls, by clients that say they have this version."""
        ...

    def metrics_text(self) -> bytes:
        """All metrics in Prometheus' text format."""
        ...

    def debug_vars(self) -> Mapping[str, object]:
        """The variables of `/debug/vars`, as values that JSON can hold."""
        ...

    def debug_tasks(self, *, as_json: bool) -> bytes:
        """The live tree of tasks, to read or to parse."""
        ...
