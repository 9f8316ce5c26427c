"""The audit log (`--audit-log`): a line for each call that writes, changes users or members, or logs in.

    {"ts":"...","method":"/etcdserverpb.KV/Put","user":"app","remote":"10.0.0.7:50514","request":{"key":"config/a",
     "value_bytes":7},"code":"OK","revision":42}

Values, passwords and read-only calls are not logged. A call that may have taken effect is recorded in full. A rejected
call is abbreviated, so that an anonymous client cannot write long lines.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.api.services import Rpc
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.log import Logger, Throttle
from trioetcd.metrics import CODE_NAMES
from trioetcd.node.diagnostics.slow_work import LOG_INTERVAL_SECONDS
from trioetcd.node.diagnostics.subjects import subject_of
from trioetcd.node.monitoring.calls import EndedCall
from trioetcd.util import json_text

_READS: Final = frozenset(
    {
        *("Range", "RangeStream", "Watch", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases", "MemberList"),
        *("Status", "Hash", "HashKV", "AuthStatus", "UserGet", "UserList", "RoleGet", "RoleList", "Leader", "Observe"),
    }
)
_OUTCOME_UNKNOWN: Final = frozenset({Code.CANCELED, Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE, Code.UNKNOWN})
_RESPONSE_FAILED: Final = frozenset({Code.RESOURCE_EXHAUSTED, Code.OUT_OF_RANGE})
"""A transaction can fail with these codes after its writes were applied, while its response is being read."""


class AuditLog:
    """Writes one JSON line per audited call using `write`. `wall_seconds` returns Unix time."""

    def __init__(
        self,
        *,
        write: Callable[[bytes], None],
        wall_seconds: Callable[[], float],
        clock: Callable[[], float],
        is_auth_enabled: Callable[[], bool],
        log: Logger,
    ) -> None:
        self._write = write
        self._wall_seconds = wall_seconds
        self._is_auth_enabled = is_auth_enabled
        self._log = log
        self._throttle = Throttle(interval_seconds=LOG_INTERVAL_SECONDS, clock=clock)

    @staticmethod
    def wants(rpc: Rpc) -> bool:
        """Return whether calls of this RPC may need to be audited."""
        return rpc.name not in _READS

    def observe(self, call: EndedCall) -> None:
        """Record a call unless it is read-only."""
        if not self.wants(call.rpc) or _only_reads(call.message):
            return
        more: dict[str, Any] = {}
        if isinstance(call.response, m.TxnResponse):
            more["succeeded"] = call.response.succeeded
        if (header := getattr(call.response, "header", None)) is not None:
            more["revision"] = header.revision
        self.record(
            method=call.rpc.grpc_path,
            user=call.user,
            remote=call.context.remote,
            request=subject_of(call.message, complete=self._may_have_applied(call)),
            outcome=CODE_NAMES[call.code],
            **more,
        )

    def _may_have_applied(self, call: EndedCall) -> bool:
        is_unknown = call.code in _OUTCOME_UNKNOWN or (call.code in _RESPONSE_FAILED and call.rpc.name == "Txn")
        if is_unknown and call.rpc.name != "Authenticate":
            return bool(call.user) or not self._is_auth_enabled()
        return call.code is Code.OK

    def record(
        self, *, method: str, user: str, remote: str, request: dict[str, Any], outcome: str, **more: Any
    ) -> None:
        """Write a record. If that fails, the record is dropped and the error is logged."""
        now = datetime.fromtimestamp(self._wall_seconds(), UTC).isoformat(timespec="milliseconds")
        line = {"ts": now.replace("+00:00", "Z"), "method": method, "user": user, "remote": remote, "request": request}
        line |= {"code": outcome, **more}
        try:
            self._write(_encode(line))
        except OSError as error:
            if (held_back := self._throttle.admit("lost")) is not None:
                self._log.error("failed to write an audit log record", error=str(error), held_back=held_back)


def _only_reads(request: object) -> bool:
    if isinstance(request, m.TxnRequest):
        operations = (*request.success, *request.failure)
        return all(one.request_range is not None or _only_reads(one.request_txn) for one in operations)
    if isinstance(request, m.AlarmRequest):
        return request.action == m.AlarmAction.GET
    return isinstance(request, StandbyRequest) and request.action == Action.STATUS


def _encode(line: dict[str, Any]) -> bytes:
    return json_text.dumps_any(line, _text) + b"\n"


def _text(value: object) -> str:
    """Decode a key, escaping bytes that are not valid UTF-8."""
    return value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)
