"""Command failures and etcdctl's exit codes."""

from enum import IntEnum


class Exit(IntEnum):
    ERROR = 1
    BAD_CONNECTION = 2
    INVALID_INPUT = 3
    BAD_FEATURE = 4
    INTERRUPTED = 5
    IO = 6
    LOCK_HELD = 75
    """EX_TEMPFAIL in sysexits.h. etcdctl lacks it, and a locked command is unlikely to exit with it."""
    BAD_ARGUMENTS = 128
    """A usage error in etcdctl or etcdutl. The server exits with 2 instead."""


class Refusal(Exception):
    """Aborts a command: prints `Error: MESSAGE` to stderr and exits with `code`."""

    def __init__(self, message: str, code: int = Exit.ERROR) -> None:
        super().__init__(message)
        self.code = code


def bad_arguments(message: str) -> Refusal:
    return Refusal(message, Exit.BAD_ARGUMENTS)
