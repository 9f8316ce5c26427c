"""Encodes statements (`node/identity/statement.py`) as MessagePack."""

from __future__ import annotations

from typing import Final, TypeVar

import msgspec

from trioetcd.node.identity.statement import Statement
from trioetcd.peer.server import Reply

STATEMENT_PATH: Final = "/members/standing"
STATEMENT_BYTES_MAX: Final = 256 * 1024

T = TypeVar("T")


class BadStatement(ValueError):
    """A statement could not be decoded."""


def decode(data: bytes, kind: type[T]) -> T:
    """Decode a statement, or a message that contains one."""
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
        raise BadStatement(f"invalid statement: {error}") from error


def statement_reply(statement: Statement) -> Reply:
    return Reply(200, msgspec.msgpack.encode(statement), ((b"Content-Type", b"application/msgpack"),))
