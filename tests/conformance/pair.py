"""Runs a case on two servers in lockstep and fails at the first difference."""

import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.conformance.cases import Call, Case, Lasting, Session, Step, Take, Transport, get
from tests.harness.servers import Server, lone_member, running
from tests.harness.wire import ChunkedStream

SUBJECT_VARIABLE = "CONFORMANCE_SUBJECT"
"""Set this variable to `etcd` to compare etcd with itself, which validates the normalization."""
FLAGS_VARIABLE = "CONFORMANCE_FLAGS"
"""Extra flags for the server under test, separated by spaces."""


def subject_kind() -> str:
    return os.environ.get(SUBJECT_VARIABLE, "trioetcd")


def requested_flags() -> list[str]:
    return os.environ.get(FLAGS_VARIABLE, "").split()


def subject_flags() -> list[str]:
    """Return the flags that give trioetcd etcd's defaults: history and alarms stay, and any origin is allowed."""
    return ["--compact-when-full=false", "--quota-alarm-auto-disarm=false", "--cors=*", *requested_flags()]


MEMBERS = Call("/v3/cluster/member/list", {}, hide=("ID",), unordered=("members",))


@dataclass(frozen=True)
class Difference:
    """The step at which two servers differ."""

    case: str
    step_number: int
    step: Step
    expected: list[str]
    got: list[str]

    def __str__(self) -> str:
        lines = [f"{self.case}, step {self.step_number}: {_short(self.step)}"]
        for index in range(max(len(self.expected), len(self.got))):
            expected = self.expected[index] if index < len(self.expected) else "(nothing)"
            got = self.got[index] if index < len(self.got) else "(nothing)"
            if expected != got:
                lines += [f"  etcd:     {expected[:1500]}", f"  trioetcd: {got[:1500]}"]
        return "\n".join(lines)


def _short(step: Step) -> str:
    text = str(step)
    return text if len(text) < 500 else f"{text[:500]}... ({len(text)} characters)"


class Pair:
    """etcd and the server under test, both started empty. Replace the pair once it has diverged (`parted`)."""

    def __init__(self, reference: Server, subject: Server, transport: Transport = ChunkedStream) -> None:
        self.reference = reference
        self.subject = subject
        self.transport = transport
        self.parted = False

    def difference(self, case: Case, *, transport: Transport | None = None) -> Difference | None:
        """Run a case on both servers and return the first difference, or None."""
        transport = transport or self.transport
        sessions = [Session(server, transport=transport) for server in (self.reference, self.subject)]
        try:
            for number, step in enumerate(case.steps, start=1):
                expected, got = (observe(step, session) for session in sessions)
                if expected != got and isinstance(step, Lasting):
                    expected, got = step.later(sessions[0], expected), step.later(sessions[1], got)
                if isinstance(step, Take) and expected == got:
                    assert expected[-1] != "nothing", (
                        f"{case.name}, step {number}: expected a stream message, but neither server sent one"
                    )
                if isinstance(step, Call) and step.times_out and (expected[0][:3], got[0][:3]) == ("500", "504"):
                    continue
                if expected != got:
                    self.parted = self._states_differ()
                    return Difference(case.name, number, step, expected, got)
            return None
        finally:
            for session in sessions:
                session.close()

    def _states_differ(self) -> bool:
        """Return whether the stores have diverged, which would make later cases fail spuriously."""
        probes = []
        for server in (self.reference, self.subject):
            with contextlib.closing(Session(server, transport=self.transport)) as session:
                probes.append([observe(call, session) for call in (get("nothing"), MEMBERS)])
        return probes[0] != probes[1]

    def check(self, case: Case, *, transport: Transport | None = None) -> None:
        """Fail with the first difference."""
        __tracebackhide__ = True
        difference = self.difference(case, transport=transport)
        assert difference is None, str(difference)


def observe(step: Step, session: Session) -> list[str]:
    """Run one step, recording a broken connection as an ordinary result."""
    try:
        return step.run(session)
    except TimeoutError:
        return ["no answer in time"]
    except OSError as broken:
        return [f"connection broken: {type(broken).__name__}"]


@contextlib.contextmanager
def running_pair(
    directory: Path,
    *,
    reference: str = "etcd",
    transport: Transport = ChunkedStream,
    subject: str | None = None,
    extra: Sequence[str] = (),
) -> Iterator[Pair]:
    """Start both servers with fresh data directories under `directory`."""
    names = [flag.replace("--experimental-", "--") if reference == "newest-etcd" else flag for flag in extra]
    beside = lone_member(reference, directory / "reference", extra=names)
    kind = subject or subject_kind()
    other = lone_member(kind, directory / "subject", extra=(*extra, *(subject_flags() if kind == "trioetcd" else ())))
    with running(beside, other):
        yield Pair(beside, other, transport)
