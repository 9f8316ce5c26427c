"""The definition of a `trioetcd serve` flag: its name, type and support status."""

from enum import Enum
from typing import Final, NamedTuple

_EXPERIMENTAL: Final = "experimental-"


class Support(Enum):
    """Whether a flag is supported, rejected, or ignored with a warning."""

    SERVED = "served"
    REFUSED = "refused"
    IGNORED = "ignored"


class Kind(Enum):
    """The type of a flag's value. The enum values are the placeholders shown in `--help`."""

    TEXT = "TEXT"
    SECRET = "SECRET"  # noqa: S105 # a placeholder, not a password
    PATH = "PATH"
    INTEGER = "NUMBER"
    BOOLEAN = "true|false"
    DURATION = "DURATION"
    URLS = "URLS"


class Flag(NamedTuple):
    """A server flag. `default` uses command-line syntax."""

    name: str
    default: str
    help: str = ""
    """The help text or, for an unsupported flag, the reason it is unsupported."""
    kind: Kind = Kind.TEXT
    choices: tuple[str, ...] = ()
    support: Support = Support.SERVED

    @property
    def names(self) -> tuple[str, ...]:
        """The flag's name and, for an experimental flag, the unprefixed name that etcd 3.6 introduced."""
        if self.support is Support.REFUSED:  # removed before etcd 3.6
            return (self.name,)
        stable = self.name.removeprefix(_EXPERIMENTAL)
        return (self.name,) if stable == self.name else (self.name, stable)
