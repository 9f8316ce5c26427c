"""JSON calls and watches against real member processes."""

import base64
import json
from typing import Any, NamedTuple

from tests.harness.servers import Server
from tests.harness.wire import BodyStream, Connection

ANSWER_SECONDS_MAX = 30.0
"""Far longer than any response takes, even on a busy machine."""
WRITER_SECONDS_MAX = 3.0
"""The timeout after which a writer abandons a write during a fault and starts the next."""

ALL_KEYS = {"key": "AA==", "range_end": "AA=="}


class Refused(RuntimeError):
    """A member returned an error."""


class Event(NamedTuple):
    """A watch event. `value` is None for a deletion."""

    revision: int
    key: str
    value: str | None


def b64(text: str) -> str:
    """Encode text as base64 for the JSON gateway."""
    return base64.b64encode(text.encode()).decode()


def text(encoded: str) -> str:
    """Decode base64 text from the JSON gateway."""
    return base64.b64decode(encoded).decode()


def call(server: Server, path: str, body: dict[str, Any], *, seconds_max: float = ANSWER_SECONDS_MAX) -> dict[str, Any]:
    """Send one request. Raises OSError if there is no response, and `Refused` for an error response."""
    connection = Connection(server.address, seconds_max=seconds_max)
    with connection:
        answer = connection.request("POST", path, json.dumps(body).encode())
    if answer.status != 200:
        raise Refused(f"{path}: {answer.status} {answer.body!r}")
    decoded: dict[str, Any] = json.loads(answer.body)
    return decoded


def revision_of(answer: dict[str, Any]) -> int:
    """Return the revision in a response's header."""
    return int(answer["header"]["revision"])


def put(server: Server, key: str, value: str, *, seconds_max: float = ANSWER_SECONDS_MAX) -> int:
    """Put a key and return the new revision."""
    body = {"key": b64(key), "value": b64(value)}
    return revision_of(call(server, "/v3/kv/put", body, seconds_max=seconds_max))


def everything(server: Server) -> tuple[int, dict[str, tuple[str, int]]]:
    """Return the member's local revision, and every key with its value and mod revision."""
    answer = call(server, "/v3/kv/range", {**ALL_KEYS, "serializable": True})
    kvs = {text(kv["key"]): (text(kv.get("value", "")), int(kv["mod_revision"])) for kv in answer.get("kvs", [])}
    return revision_of(answer), kvs


def open_watch(server: Server, start_revision: int) -> BodyStream:
    """Watch all keys. Raises OSError if the member does not respond."""
    body = json.dumps({"create_request": {**ALL_KEYS, "start_revision": start_revision}}).encode()
    stream = BodyStream(server.address, "/v3/watch", [body])
    try:
        created = json.loads(stream.take(seconds=ANSWER_SECONDS_MAX))
        if not created.get("result", {}).get("created") or created["result"].get("canceled"):
            raise Refused(f"watch from {start_revision}: {created}")
    except BaseException:
        stream.close()
        raise
    return stream


def events_of(message: bytes) -> list[Event]:
    """Return the events in one message. Raises `Refused` if the member cancels the watch."""
    result = json.loads(message).get("result")
    if result is None or result.get("canceled"):
        raise Refused(message.decode())
    return [
        Event(
            int(event["kv"]["mod_revision"]),
            text(event["kv"]["key"]),
            None if event.get("type") == "DELETE" else text(event["kv"].get("value", "")),
        )
        for event in result.get("events", [])
    ]
