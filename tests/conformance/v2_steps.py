"""Steps for v2 conformance cases. The comparison ignores these differences:

- Member and cluster IDs: hashed from URLs and ports.
- `X-Raft-Index`, `X-Raft-Term`: each server adds internal entries to its log.
- `expiration`: depends on the current time.
- A few seconds of any `ttl` above 50: depends on how long earlier steps took.
- The order of `nodes`, unless `sorted` is requested: depends on Go's map order.
- The order of `members`: sorted by ID.
- `X-Accel-Buffering` on a watch: only we send it, for nginx.
"""

import json
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from tests.conformance.cases import EVENT_SECONDS_MAX, Session
from tests.conformance.normalise import normalise_answer, sort_array
from tests.harness.wire import Answer, Connection, encode_request

FORM = "application/x-www-form-urlencoded"
IGNORED = ("x-raft-index", "x-raft-term", "x-etcd-cluster-id")
QUIET_SECONDS = 0.15
LATE_SECONDS = 2.0
_TTL = re.compile(r'"ttl":([0-9]+)')
_EXACT_SECONDS_MAX = 50
_GOES_ON = "goes on"
_HIDDEN = re.compile(r'"(expiration|id|leader)":"[^"]+"')


@dataclass(frozen=True)
class V2:
    """A v2 request, with an optional form-encoded body (`form`) or raw body (`body`)."""

    method: str
    target: str
    form: str | None = None
    body: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)

    def encoded(self) -> bytes:
        headers = dict(self.headers)
        if self.form is not None:
            headers.setdefault("Content-Type", FORM)
        return encode_request(self.method, self.target, self.body if self.form is None else self.form.encode(), headers)

    def run(self, session: Session) -> list[str]:
        with Connection(session.server.address) as connection:
            connection.send(filled(self, session).encoded())
            answer = connection.read_answer(head_only=self.method == "HEAD")
        session.saved["INDEX"] = dict(answer.headers).get("x-etcd-index", session.saved.get("INDEX", "0"))
        return observed(answer, session, in_order="sorted=true" in self.target)


def filled(request: V2, session: Session) -> V2:
    """Expand saved values. For example, `$INDEX-2` is the last index that this server reported, minus 2."""
    given = session.fill({"target": request.target, "form": request.form or ""})
    return replace(request, target=given["target"], form=None if request.form is None else given["form"])


def observed(answer: Answer, session: Session, *, in_order: bool) -> list[str]:
    """Format a response as comparable lines."""
    lines = normalise_answer(answer, session.server)
    lines = [line.partition(":")[0] if line.startswith(IGNORED) else line for line in lines]
    lines = [_hidden(line) for line in lines]
    return lines if in_order else [_sorted(line) for line in lines]


def _hidden(text: str) -> str:
    """Mask the values that may differ."""
    return _TTL.sub(_rounded, _HIDDEN.sub(r'"\1":"HIDDEN"', text))


def _rounded(match: re.Match[str]) -> str:
    seconds = int(match[1])
    return f'"ttl":{seconds if seconds <= _EXACT_SECONDS_MAX else -(-seconds // 10) * 10}'


def _sorted(text: str) -> str:
    """Sort the `nodes` and `members` arrays. Other bodies are returned unchanged."""
    if text.startswith('{"members":['):
        return sort_array(text, "members")
    if '"nodes":[' not in text:
        return text
    return json.dumps(_with_sorted_nodes(json.loads(text)), separators=(",", ":"))


def _with_sorted_nodes(value: Any) -> Any:
    if isinstance(value, dict):
        value = {name: _with_sorted_nodes(one) for name, one in value.items()}
        if "nodes" in value:
            value["nodes"].sort(key=lambda node: node["key"])
    elif isinstance(value, list):
        value = [_with_sorted_nodes(one) for one in value]
    return value


@dataclass(frozen=True)
class Wait:
    """Start a watch, apply `changes`, then record the chunks that arrive promptly and whether the response ended."""

    target: str
    changes: tuple[V2, ...] = ()

    def run(self, session: Session) -> list[str]:
        connection = Connection(session.server.address)
        if (older := session.asked.pop("wait", None)) is not None:
            older.close()
        session.asked["wait"] = connection
        connection.send(filled(V2("GET", self.target), session).encoded())
        status, reason, headers = connection.read_head()
        names = (name for name, _ in headers if name not in ("content-length", "x-accel-buffering"))
        seen = [f"{status} {reason}", *sorted(names)]
        seen += [f"{name}: {value}" for name, value in headers if name == "x-etcd-index"]
        for change in self.changes:
            seen += change.run(session)
        return seen if status != 200 else [*seen, *_chunks(connection, QUIET_SECONDS)]

    def later(self, session: Session, seen: list[str]) -> list[str]:
        """Return `seen` plus any chunks that have arrived since."""
        connection = session.asked["wait"]
        if seen[-1] != _GOES_ON:
            return seen
        assert isinstance(connection, Connection)
        return [*seen[:-1], *_chunks(connection, LATE_SECONDS)]


def _chunks(connection: Connection, seconds: float) -> list[str]:
    """Read chunks until none arrives for `seconds`."""
    connection.set_deadline(seconds)
    seen = []
    try:
        while chunk := connection.read_chunk():
            seen.append(_hidden(chunk.decode()))
    except TimeoutError:
        return [*seen, _GOES_ON]
    return [*seen, "end"]


@dataclass(frozen=True)
class Gone:
    """Wait until a key has expired."""

    target: str

    def run(self, session: Session) -> list[str]:
        give_up = time.monotonic() + EVENT_SECONDS_MAX
        while (seen := V2("GET", f"/v2/keys{self.target}").run(session)[0]) != "404 Not Found":
            assert time.monotonic() < give_up, (
                f"{session.server.kind}: key {self.target} did not expire in time: expected 404, got {seen}"
            )
            time.sleep(0.05)
        return []


def steps(text: str) -> tuple[V2 | Wait, ...]:
    """Parse key requests, one per line: the method, the path with its query, and an optional form body.

    `WAIT /a?recursive=true | PUT /a/b value=1 | DELETE /a/b` keeps a watch open while the other requests run.
    """
    return tuple(_step(line.strip()) for line in text.strip().splitlines())


def _step(line: str) -> V2 | Wait:
    first, *changes = line.split(" | ")
    method, path, *form = first.split(" ", 2)
    if method == "WAIT":
        given = [one for one in map(_step, changes) if isinstance(one, V2)]
        return Wait(f"/v2/keys{path}{'&' if '?' in path else '?'}wait=true", tuple(given))
    has_form = bool(form) or method in {"PUT", "POST"}
    return V2(method, f"/v2/keys{path}", form="".join(form) if has_form else None)


def send_json(method: str, target: str, value: object, **headers: str) -> V2:
    body = value if isinstance(value, bytes) else json.dumps(value).encode()
    return V2(method, target, body=body, headers={"Content-Type": "application/json", **headers})
