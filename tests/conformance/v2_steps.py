"""Steps of cases about the v2 API, and what may differ there between two answers that count as the same.

| what                                            | why it may differ
|-------------------------------------------------|--------------------
| IDs of members and of the cluster               | hashes of URLs and ports
| `X-Raft-Index`, `X-Raft-Term`                   | what each server wrote to its log on its own account
| `expiration`                                    | the time of day
| `ttl` above 50, by some seconds                 | how long the steps before took
| the order of `nodes`, unless `sorted` is asked  | the order of a Go map
| the order of `members`                          | by their IDs
"""

from __future__ import annotations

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
    """A request. `form` is the body of a form, `body` any other; both may be None."""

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
    """The request with `$INDEX-2` replaced: the newest index that this server told, less 2."""
    given = session.fill({"target": request.target, "form": request.form or ""})
    return replace(request, target=given["target"], form=None if request.form is None else given["form"])


def observed(answer: Answer, session: Session, *, in_order: bool) -> list[str]:
    """An answer as lines that can be compared."""
    lines = normalise_answer(answer, session.server)
    lines = [line.partition(":")[0] if line.startswith(IGNORED) else line for line in lines]
    lines = [_hidden(line) for line in lines]
    return lines if in_order else [_sorted(line) for line in lines]


def _hidden(text: str) -> str:
    """The text without what may differ in it."""
    return _TTL.sub(_rounded, _HIDDEN.sub(r'"\1":"HIDDEN"', text))


def _rounded(match: re.Match[str]) -> str:
    seconds = int(match[1])
    return f'"ttl":{seconds if seconds <= _EXACT_SECONDS_MAX else -(-seconds // 10) * 10}'


def _sorted(text: str) -> str:
    """The text with `nodes` and `members` sorted; other bodies byte for byte."""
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
    """A request that waits, then changes, then what came within a moment: chunk by chunk, and whether it ended."""

    target: str
    changes: tuple[V2, ...] = ()

    def run(self, session: Session) -> list[str]:
        connection = Connection(session.server.address)
        if (older := session.asked.pop("wait", None)) is not None:
            older.close()
        session.asked["wait"] = connection
        connection.send(filled(V2("GET", self.target), session).encoded())
        status, reason, headers = connection.read_head()
        seen = [f"{status} {reason}", *sorted(name for name, _ in headers if name != "content-length")]
        seen += [f"{name}: {value}" for name, value in headers if name == "x-etcd-index"]
        for change in self.changes:
            seen += change.run(session)
        return seen if status != 200 else [*seen, *_chunks(connection, QUIET_SECONDS)]

    def later(self, session: Session, seen: list[str]) -> list[str]:
        """What was seen, and what has come since."""
        connection = session.asked["wait"]
        if seen[-1] != _GOES_ON:
            return seen
        assert isinstance(connection, Connection)
        return [*seen[:-1], *_chunks(connection, LATE_SECONDS)]


def _chunks(connection: Connection, seconds: float) -> list[str]:
    """The chunks that come, until there is none for so long."""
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
            assert time.monotonic() < give_up, f"{session.server.kind}: {self.target} is still there: {seen}"
            time.sleep(0.05)
        return []


def steps(text: str) -> tuple[V2 | Wait, ...]:
    """Requests for keys, one a line: method, path with its query, and the form if there is one.

    `WAIT /a?recursive=true | PUT /a/b value=1 | DELETE /a/b` waits, with what happens meanwhile.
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
    """A request with a body of JSON."""
    body = value if isinstance(value, bytes) else json.dumps(value).encode()
    return V2(method, target, body=body, headers={"Content-Type": "application/json", **headers})
