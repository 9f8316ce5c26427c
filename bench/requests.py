"""Builds JSON requests as bytes ahead of time, so that encoding is not measured."""

from __future__ import annotations

import base64
import json
import random
from collections.abc import Iterable, Iterator
from typing import Any

VALUE_BYTES = 256
KEY_BYTES = 8
KEYS_PRESENT = 1_000
LEASES_PRESENT = 1_000
LEASE_SECONDS = 3_600
LARGE_KEYS = 8


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def http_request(path: str, body: dict[str, Any]) -> bytes:
    payload = json.dumps(body, separators=(",", ":")).encode()
    head = f"POST {path} HTTP/1.1\r\nHost: bench\r\nContent-Length: {len(payload)}\r\n\r\n"
    return head.encode() + payload


def present_key(number: int) -> bytes:
    """Return one of the keys that `fill` writes."""
    return b"k%07d" % number


def put(key: bytes, value: bytes) -> bytes:
    return http_request("/v3/kv/put", {"key": b64(key), "value": b64(value)})


def lease_grant(number: int) -> bytes:
    """Grant a lease with the given ID, or with a server-assigned ID if `number` is 0."""
    return http_request("/v3/lease/grant", {"ID": str(number), "TTL": str(LEASE_SECONDS)})


def watches(keys: Iterable[bytes]) -> bytes:
    """Open one stream that watches all the keys.

    Without `Connection: close`, Go's HTTP server discards the unread part of a request once it starts responding.
    """
    bodies = b"\n".join(json.dumps({"create_request": {"key": b64(key)}}).encode() for key in keys)
    head = "POST /v3/watch HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n"
    return head.encode() + b"Content-Length: %d\r\n\r\n%s" % (len(bodies), bodies)


def fill() -> Iterator[bytes]:
    """Yield the requests that create the keys and leases used by the workloads."""
    rng = random.Random(0)
    yield from (put(present_key(number), rng.randbytes(VALUE_BYTES)) for number in range(KEYS_PRESENT))
    yield from (lease_grant(number) for number in range(1, LEASES_PRESENT + 1))


def random_put(rng: random.Random) -> bytes:
    return put(rng.randbytes(KEY_BYTES), rng.randbytes(VALUE_BYTES))


def one_key(rng: random.Random) -> bytes:
    return http_request("/v3/kv/range", {"key": b64(present_key(rng.randrange(KEYS_PRESENT)))})


def one_key_serializable(rng: random.Random) -> bytes:
    key = present_key(rng.randrange(KEYS_PRESENT))
    return http_request("/v3/kv/range", {"key": b64(key), "serializable": True})


def hundred_keys(rng: random.Random) -> bytes:
    first = rng.randrange(KEYS_PRESENT - 100)
    return http_request("/v3/kv/range", {"key": b64(present_key(first)), "range_end": b64(present_key(first + 100))})


def mixed(rng: random.Random) -> bytes:
    """Return a range 90% of the time and a put otherwise."""
    if rng.random() < 0.9:
        return one_key(rng)
    return put(present_key(rng.randrange(KEYS_PRESENT)), rng.randbytes(VALUE_BYTES))


def transaction(rng: random.Random) -> bytes:
    """Return a transaction whose compare succeeds, followed by a put and a range."""
    key = b64(present_key(rng.randrange(KEYS_PRESENT)))
    body: dict[str, Any] = {
        "compare": [{"target": "VERSION", "result": "GREATER", "key": key, "version": "0"}],
        "success": [
            {"request_put": {"key": key, "value": b64(rng.randbytes(VALUE_BYTES))}},
            {"request_range": {"key": key}},
        ],
        "failure": [{"request_range": {"key": key}}],
    }
    return http_request("/v3/kv/txn", body)


def random_delete(rng: random.Random) -> bytes:
    return http_request("/v3/kv/deleterange", {"key": b64(rng.randbytes(KEY_BYTES))})


def random_lease_grant(rng: random.Random) -> bytes:
    return lease_grant(0)


def keep_alive(rng: random.Random) -> bytes:
    return http_request("/v3/lease/keepalive", {"ID": str(rng.randrange(1, LEASES_PRESENT + 1))})


def large_put(size: int, rng: random.Random) -> bytes:
    return put(b"large%03d" % rng.randrange(LARGE_KEYS), rng.randbytes(size))


def large_range(rng: random.Random) -> bytes:
    return http_request("/v3/kv/range", {"key": b64(b"large%03d" % rng.randrange(LARGE_KEYS))})


def large_keys(size: int) -> list[bytes]:
    rng = random.Random(0)
    return [put(b"large%03d" % number, rng.randbytes(size)) for number in range(LARGE_KEYS)]
