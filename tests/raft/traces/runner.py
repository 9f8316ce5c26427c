"""Finds and executes transcripts, and compares or regenerates their output."""

import difflib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.raft.traces import confchange, quorum
from tests.raft.traces.interaction import Interaction
from tests.raft.traces.transcript import Case, Handler, Transcript, TranscriptError, parse, without_log
from trioetcd.raft import RaftError, RaftInvariantError


@dataclass(frozen=True, slots=True)
class Failure:
    """The first case in a transcript with unexpected output. Later cases depend on it."""

    path: Path
    line: int
    reason: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.reason}"


def transcripts(paths: Iterable[Path]) -> Iterator[Path]:
    """Return the given files and the files in the given directories, in order."""
    for path in paths:
        if path.is_dir():
            yield from sorted(p for p in path.rglob("*.txt") if p.is_file())
        else:
            yield path


def handler(transcript: Transcript) -> Handler:
    """Return the handler for a transcript, based on its commands."""
    commands = {case.command for case in transcript.cases}
    if commands & confchange.COMMANDS:
        return confchange.ConfChanges()
    if commands & quorum.COMMANDS:
        return quorum.Quorums()
    return Interaction()


def check(path: Path) -> Failure | None:
    """Execute a transcript, and return its first difference or None."""
    transcript, line = Transcript(), 0
    try:
        transcript = parse(path.read_text())
        handle = handler(transcript)
        for case in transcript.cases:
            line = case.line
            difference = compare(case, handle(case))
            if difference:
                return Failure(path, line, difference)
    except (RaftError, RaftInvariantError, TranscriptError) as error:
        return Failure(path, line, f"{type(error).__name__}: {error}")
    return None


def compare(case: Case, printed: str) -> str:
    """Return the difference as text, ignoring log lines. It is empty if the outputs match."""
    expected, actual = without_log(case.expected), without_log(printed)
    if expected == actual:
        return ""
    lines = difflib.unified_diff(expected.splitlines(), actual.splitlines(), "expected", "printed", lineterm="", n=2)
    return "\n".join([case.command, *lines])


def rewrite(path: Path) -> None:
    """Replace the transcript's expected output with the actual output. Review the diff before committing it."""
    transcript = parse(path.read_text())
    handle = handler(transcript)
    path.write_text(transcript.rewritten([without_log(handle(case)) for case in transcript.cases]))
