"""Builds decoding errors, and encodes errors in the unary and streaming formats of etcd 3.5's JSON gateway."""

from http import HTTPStatus
from typing import Final

from trioetcd.api.errors import HTTP_STATUS, ApiError, Code
from trioetcd.api.json_codec.encoder import quote
from trioetcd.api.json_codec.scanner import JsonError
from trioetcd.api.schema import NESTING_MAX

_STATUS_TEXT: Final = {code: HTTPStatus(status).phrase for code, status in HTTP_STATUS.items()}


def encode_unary_error(error: ApiError) -> bytes:
    """Encode the body of an error response. Its HTTP status is `HTTP_STATUS[error.code]`."""
    if not error.message:
        return b'{"code":%d}' % error.code
    message = quote(error.message)
    return f'{{"error":{message},"code":{error.code:d},"message":{message}}}'.encode()


def encode_stream_error(error: ApiError) -> bytes:
    """Encode an error as the last object of a stream, without a trailing newline."""
    message = f'"message":{quote(error.message)},' if error.message else ""
    code = Code(error.code)
    return (
        f'{{"error":{{"grpc_code":{code:d},"http_code":{HTTP_STATUS[code]},{message}'
        f'"http_status":"{_STATUS_TEXT[code]}"}}}}'
    ).encode()


def too_deep() -> JsonError:
    """Return the error for messages nested deeper than `NESTING_MAX`."""
    return JsonError(f"message exceeds the maximum nesting depth of {NESTING_MAX}")


def wrong_value(name: str, expected: str) -> JsonError:
    """Return the error for a field's value. It does not repeat the value, which may be huge or secret."""
    return JsonError(f"invalid JSON: {name} must be {expected}")
