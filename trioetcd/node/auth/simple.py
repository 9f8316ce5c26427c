"""Simple tokens: sixteen random letters, a dot, and the index of the log entry that grants the token on all members.

They are kept in memory only, and are lost when the member stops. Each member expires them by their use there.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from random import Random
from string import ascii_letters
from typing import Final

from trioetcd.storage.auth.access import AuthInfo

LETTERS: Final = 16
TTL_SECONDS_DEFAULT: Final = 300
"""etcd's default, also for `--auth-token-ttl=0`."""
_INDEX_DIGITS_MAX: Final = len(str(2**64))


class _Kept:
    __slots__ = ("expires_at", "info")

    def __init__(self, username: str, expires_at: float) -> None:
        self.info = AuthInfo(username, 0)  # as it was last asked for
        self.expires_at = expires_at


class KeptTokens:
    """Keeps the tokens that the log has granted, each until it has not been used for the time to live."""

    def __init__(
        self, *, secrets: Random, clock: Callable[[], float], ttl_seconds: float, replayed_index: int = 0
    ) -> None:
        self._secrets = secrets
        self._clock = clock
        self._replayed_index = replayed_index
        self._ttl_seconds = ttl_seconds or TTL_SECONDS_DEFAULT
        self._kept: OrderedDict[str, _Kept] = OrderedDict()  # least recently used first

    def find(self, token: str, revision: int) -> AuthInfo | None:
        """The user of a token; its time to live is renewed."""
        kept = self._kept.get(token)
        if kept is None:
            return None
        now = self._clock()
        if kept.expires_at <= now:
            self._drop_expired(now)
            return None
        kept.expires_at = now + self._ttl_seconds
        self._kept.move_to_end(token)
        if kept.info.revision != revision:
            kept.info = AuthInfo(kept.info.username, revision)
        return kept.info

    def choose(self) -> str:
        """Sixteen letters: 91 bits."""
        return "".join(self._secrets.choices(ascii_letters, k=LETTERS))

    def issue(self, kept: str, username: str, revision: int) -> str:  # noqa: ARG002 # the protocol's
        """The token that was granted."""
        return kept

    def awaited_index(self, token: str) -> int:
        """The number behind the dot; 0 in what is no token."""
        letters, _, index = token.partition(".")
        if not letters or not index.isascii() or not index.isdigit() or len(index) > _INDEX_DIGITS_MAX:
            return 0
        return int(index)

    def keep(self, username: str, token: str) -> None:
        """Take a token that was granted, and drop those that have expired.

        Tokens replayed from the log at a start are dropped: they were granted before it, at an unknown time.
        """
        if self.awaited_index(token) <= self._replayed_index:
            return
        now = self._clock()
        self._drop_expired(now)
        self._kept[token] = _Kept(username, now + self._ttl_seconds)

    def drop_user(self, username: str) -> None:
        """Drop the tokens of a user."""
        for token in [token for token, kept in self._kept.items() if kept.info.username == username]:
            del self._kept[token]

    def drop_all(self) -> None:
        """Drop all tokens."""
        self._kept.clear()

    def _drop_expired(self, now: float) -> None:
        while self._kept and next(iter(self._kept.values())).expires_at <= now:
            self._kept.popitem(last=False)
