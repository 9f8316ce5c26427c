"""The wire encodings of API messages."""

from __future__ import annotations

from enum import IntEnum


class Encoding(IntEnum):
    PROTOBUF = 0
    JSON = 1
