"""Errors that prevent a member from starting."""

import errno
import os
import shlex
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from trioetcd.config.advice import Command, advise, then

_WITHOUT_QUORUM = advise(
    "if they have no quorum, stop them and run ",
    Command("trioetcd recover", "DATA-DIR..."),
    " on their data directories instead",
)


class ConfigError(Exception):
    """The configuration is invalid. Each argument is a one-line description of a problem and how to fix it."""

    def __str__(self) -> str:
        return "\n".join(map(str, self.args))


class StartRefused(Exception):
    """Startup failed for a reason that the operator can fix, such as damaged data or a port in use."""


def unreadable(origin: object, path: Path, error: OSError) -> str:
    """Return the message for a file that a setting names. `origin` is the setting, as in `--key-file=a.key`."""
    cause = f"{origin} cannot be read: {error.strerror or error}"
    if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.EISDIR):
        relative = "" if path.is_absolute() else ", which is relative to the working directory"
        return f"{cause}; correct the path{relative}"
    if error.errno == errno.EACCES and sys.platform != "win32":
        command = shlex.join(["chown", str(os.geteuid()), str(path.absolute())])
        return (
            f"{cause}; run as a user who may read the file and enter its directories, or, if its owner does not need "
            f"it, run `{command}` as root"
        )
    return cause


def how_to_replace(member: str, peer_urls: Iterable[str] = ("PEER-URL",)) -> str:
    """Return instructions for replacing a member whose data is lost or corrupt, without deleting anything."""
    return advise(
        "if other members have the data: ", _replacing(member, peer_urls), then(" (", _WITHOUT_QUORUM), then(")")
    )


def how_to_rejoin(member: str, peer_urls: Sequence[str] = (), *, is_listed: bool = True) -> str:
    """Return instructions for bringing a member into another side of its cluster.

    `is_listed` is whether that side is believed to list the member. It decides which command comes first.
    """
    peer_urls = peer_urls or ("PEER-URL",)
    add = shlex.join(["trioetcd", "member", "add", member, "--learner", "--peer-urls", ",".join(peer_urls)])
    if not is_listed:
        first = advise(
            "run ", Command(f"{add} --endpoints OTHER-MEMBER-URL"), " unless the others list it again", then(", then ")
        )
        return advise(_replacing(member, peer_urls, first), then(" (", _WITHOUT_QUORUM), then(")"))
    return advise(
        _replacing(member, peer_urls),
        then(
            " (",
            "if the others no longer list it, as after a force, first run ",
            Command(f"{add} --endpoints OTHER-MEMBER-URL"),
        ),
        then("; ", _WITHOUT_QUORUM),
        then(")"),
    )


def how_to_copy() -> str:
    """Return instructions for a data directory that lacks files, because only some of them may have been copied."""
    return (
        "If you have just copied this member, stop the original and copy its whole data directory (and its --wal-dir, "
        "if any) into an empty one"
    )


def with_service_stop(refusal: str) -> str:
    """Extend a refusal that rests on a peer's evidence, which a later start may miss.

    A stored mark is no exception, because its remedy leaves an empty directory for the supervisor to start on.
    """
    return advise(
        refusal,
        then(
            ". ",
            "If systemd or another supervisor restarts this member, stop the service first: a start while the other "
            "members are down can create a second cluster",
        ),
    )


def _replacing(member: str, peer_urls: Iterable[str], first: str = "") -> str:
    command = shlex.join(["trioetcd", "member", "replace", member, ",".join(peer_urls)])
    return advise(
        "move its data directory aside (and its --wal-dir, if any)",
        then(", ", first, "run ", Command(f"{command} --endpoints OTHER-MEMBER-URL"), ", and follow its instructions"),
    )


class Problems:
    """Collects configuration errors so that they can be reported together."""

    def __init__(self, found: Iterable[str] = ()) -> None:
        self.found = [*found]

    @contextmanager
    def gather(self, origin: str = "") -> Iterator[None]:
        """Catch a `ConfigError` and collect its problems, prefixed with `origin`."""
        try:
            yield
        except ConfigError as error:
            self.found += [f"{origin}: {problem}" if origin else problem for problem in error.args]

    def raise_all(self) -> None:
        """Raise `ConfigError` if any problems were collected."""
        if self.found:
            raise ConfigError(*dict.fromkeys(self.found))
