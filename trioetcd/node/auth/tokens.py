"""The token provider interface, and selection of a provider by `--auth-token`."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from random import Random
from typing import Protocol

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.config import MemberConfig
from trioetcd.config.auth import JwtTokens, SimpleTokens
from trioetcd.node.auth.simple import KeptTokens
from trioetcd.storage.auth.access import AuthInfo
from trioetcd.storage.auth.changes import TokenStore
from trioetcd.storage.auth.store import NoTokenStore
from trioetcd.util.buffer_memory import BufferMemory


class TokenProvider(TokenStore, Protocol):
    """Issues authentication tokens and resolves them to users."""

    def find(self, token: str, revision: int) -> AuthInfo | None:
        """Return the token's user, or None if it is unknown or expired. `revision` is the current auth revision."""
        ...

    def hold(self, token: str) -> AbstractContextManager[None]:
        """Count a valid token as in use for the whole block. It can still be revoked, or reach a fixed expiry time."""
        ...

    def choose(self) -> str:
        """Return the random part of a new token for replication, or an empty string for stateless tokens."""
        ...

    def issue(self, kept: str, username: str, revision: int) -> str:
        """Return the token to send to the client, or raise `ApiError`.

        `kept` is the replicated token, and `revision` is the auth revision at which the password was checked.
        """
        ...

    def awaited_index(self, token: str) -> int:
        """Return the log index that must be applied before the token is recognized, or 0 if there is none."""
        ...


class NoTokens(NoTokenStore):
    """The provider for an empty `--auth-token`. As in etcd, authentication always fails."""

    def find(self, token: str, revision: int) -> AuthInfo | None:  # noqa: ARG002 # required by TokenProvider
        return None

    def hold(self, token: str) -> AbstractContextManager[None]:  # noqa: ARG002 # required by TokenProvider
        return nullcontext()

    def choose(self) -> str:
        return ""

    def issue(self, kept: str, username: str, revision: int) -> str:  # noqa: ARG002 # required by TokenProvider
        raise ApiError.of(ErrorKind.AUTH_FAILED)

    def awaited_index(self, token: str) -> int:  # noqa: ARG002 # required by TokenProvider
        return 0


def make_tokens(
    config: MemberConfig,
    *,
    is_replaying: Callable[[], bool],
    secrets: Random,
    clock: Callable[[], float],
    wall_seconds: Callable[[], float],
    read_file: Callable[[Path], bytes],
    buffers: BufferMemory | None = None,
) -> TokenProvider:
    """Create the provider that `--auth-token` selects. Raises `StartRefused` if a key is unreadable or invalid.

    `is_replaying` returns whether the entry that is being applied predates this start of the member.
    """
    kind = config.auth_token
    if isinstance(kind, SimpleTokens):
        return KeptTokens(
            secrets=secrets,
            clock=clock,
            ttl_seconds=config.auth_token_ttl_seconds,
            is_replaying=is_replaying,
            buffers=buffers,
        )
    if isinstance(kind, JwtTokens):
        from trioetcd.node.auth.jwt import SignedTokens  # noqa: PLC0415 # slow to import and rarely used

        return SignedTokens(kind, wall_seconds=wall_seconds, read_file=read_file)
    return NoTokens()
