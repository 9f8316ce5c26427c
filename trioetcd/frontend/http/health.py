"""The `/health`, `/livez` and `/readyz` endpoints. The checks, their order and their messages match etcd's."""

import json
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple
from urllib.parse import parse_qs

from trioetcd.api.errors import ApiError
from trioetcd.frontend.member import FrontendMember

_ALARM_REASONS: Final = {"NOSPACE": "ALARM NOSPACE", "CORRUPT": "ALARM CORRUPT"}


class HealthResult(NamedTuple):
    """The result and response body of a health check."""

    ok: bool
    body: bytes


class HealthPage:
    """Serves `/health` by checking alarms, the leader and a read. `serializable=true` checks only the local member."""

    def __init__(self, member: FrontendMember) -> None:
        self._member = member

    async def check(self, query: str) -> HealthResult:
        """Run the checks and report the first failure."""
        options = parse_qs(query, keep_blank_values=True)
        serializable = options.get("serializable", [""])[0] == "true"
        reason = await self._reason(excluded=options.get("exclude", []), serializable=serializable)
        self._member.count_health(ok=not reason)
        text = json.dumps({"health": "false" if reason else "true", "reason": reason}, separators=(",", ":"))
        return HealthResult(not reason, text.encode() if not reason else text.encode() + b"\n")

    async def _reason(self, *, excluded: Sequence[str], serializable: bool) -> str:
        for alarm in self._member.active_alarms():
            if alarm not in excluded:
                return _ALARM_REASONS.get(alarm, "ALARM UNKNOWN")
        if not serializable and not self._member.has_leader():
            return "RAFT NO LEADER"
        try:
            await self._member.probe_read(serializable=serializable)
        except ApiError as error:
            return f"RANGE ERROR:{error.message}"
        return ""


class Check(NamedTuple):
    """A named check. `failure` returns an error message, or an empty string on success."""

    name: str
    failure: Callable[[FrontendMember], Awaitable[str]]


async def _data_corruption(member: FrontendMember) -> str:
    return "alarm activated: CORRUPT" if "CORRUPT" in member.active_alarms() else ""


async def _non_learner(member: FrontendMember) -> str:
    return "not supported for learner" if member.is_learner() else ""


async def _read_failure(member: FrontendMember, *, serializable: bool) -> str:
    try:
        await member.probe_read(serializable=serializable)
    except ApiError as error:
        return error.message
    return ""


_SERIALIZABLE: Final = Check("serializable_read", partial(_read_failure, serializable=True))

LIVEZ: Final = (_SERIALIZABLE,)
"""Liveness does not require a quorum, because restarting the member would not restore one."""

READYZ: Final = (
    Check("data_corruption", _data_corruption),
    _SERIALIZABLE,
    Check("linearizable_read", partial(_read_failure, serializable=False)),
    Check("non_learner", _non_learner),
)


class ChecksPage:
    """Serves `/livez`, `/readyz`, or one of their individual checks."""

    def __init__(self, member: FrontendMember, path: str, checks: Sequence[Check]) -> None:
        self._member = member
        self._page = path.removeprefix("/")
        self._checks = checks

    async def check(self, query: str) -> HealthResult:
        """Run all checks that are not excluded. With `verbose`, list the results even on success."""
        options = parse_qs(query, keep_blank_values=True)
        excluded = options.get("exclude", [])
        lines: list[str] = []
        ok = True
        for check in self._checks:
            if check.name in excluded:
                continue
            failure = await check.failure(self._member)
            lines.append(f"[-]{check.name} failed: {failure}\n" if failure else f"[+]{check.name} ok\n")
            self._member.count_check(self._page, check.name, ok=not failure)
            ok = ok and not failure
        report = "".join(lines)
        if not ok:
            return HealthResult(ok, report.encode() + b"\n")
        return HealthResult(ok, (report + "ok\n" if "verbose" in options else "ok\n").encode())
