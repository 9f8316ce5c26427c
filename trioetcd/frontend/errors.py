"""Errors raised by the front end itself. Their messages match etcd's on every transport."""

import math
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from trioetcd.api.errors import ApiError, Code, ErrorKind
from trioetcd.api.services import Rpc

GRPC_OVERHEAD_BYTES: Final = 512 * 1024
"""The margin that etcd's gRPC server adds to `--max-request-bytes` for its message size limit."""


def unimplemented(rpc: Rpc) -> ApiError:
    return ApiError(Code.UNIMPLEMENTED, f"unknown method {rpc.name} for service {rpc.service}")


def unknown_path() -> ApiError:
    return ApiError(Code.NOT_FOUND, "Not Found")


def wrong_method() -> ApiError:
    return ApiError(Code.UNIMPLEMENTED, "Method Not Allowed")


def deadline_exceeded() -> ApiError:
    return ApiError.of(ErrorKind.PROPOSAL_DEADLINE)


def message_bytes_max(max_request_bytes: int) -> int:
    """Return the maximum protobuf-encoded size of a request."""
    return max_request_bytes + GRPC_OVERHEAD_BYTES


def message_too_large(size: int, max_request_bytes: int) -> ApiError:
    limit = message_bytes_max(max_request_bytes)
    return ApiError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})")


async def within(seconds: float | None, call: Callable[[], Awaitable[object]]) -> object:
    """Await `call()`, and raise `deadline_exceeded()` if that takes longer than `seconds`."""
    with trio.move_on_at(math.inf if seconds is None else trio.current_time() + seconds):
        return await call()
    raise deadline_exceeded()
