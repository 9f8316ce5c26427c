"""The client's TLS options."""

from collections.abc import Callable
from dataclasses import dataclass
from os import PathLike
from pathlib import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class Tls:
    """Paths of PEM files: `ca` verifies servers, and `cert` and `key` authenticate the client.

    Without `ca`, the system's CAs are trusted. Without `key`, the key is read from the `cert` file. If `server_name` is
    set, server certificates must be valid for it instead of the endpoint's host. The files are reloaded when they
    change; if the new ones cannot be used, the previous ones stay in effect.
    """

    ca: str | PathLike[str] | None = None
    cert: str | PathLike[str] | None = None
    key: str | PathLike[str] | None = None
    server_name: str | None = None

    def __post_init__(self) -> None:
        if self.key is not None and self.cert is None:
            raise ValueError(f"key={str(self.key)!r} requires cert, the matching certificate")


class UnverifiedTls(Tls):
    """Accepts any server certificate, for `--insecure-skip-tls-verify`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckedTls(Tls):
    """Loads the files only if `check` passes. It gets a function that returns the contents that would be used."""

    check: Callable[[Callable[[Path], bytes]], None]
    verifies_server: bool = True
