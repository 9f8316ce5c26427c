"""Run random sequences of v2 requests on etcd and trioetcd in lockstep.

    python -m tests.conformance.v2_random --seed 1 --seeds 20 --ops 2000

A sequence depends only on its seed. At the end, the entire tree and all retained events are compared. No key expires
during a run, because the timing of expiry differs between servers. etcd 3.5 cannot update a directory, so such
requests are skipped unless `--update-directories` is given, for which `ETCD_BINARY` must be etcd 3.4.
"""

import argparse
import json
import random
import sys
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from tests.conformance.cases import Session, case
from tests.conformance.pair import running_pair
from tests.conformance.v2_steps import V2, Wait, steps
from tests.harness.wire import Connection

FILES = ("/a", "/ab", "/b", "/d/e", "/d/f", "/d/_h", "/_h", "/é", "/d/%ff")
OTHERS = ("", "/a/", "/d", "/d/e/f", "/b/c", "/_h/x", "/g/h/i", "/g")
VALUES = ("x", "x", "x", "y", "", "<>&", "é", "%ff")
BOOLEANS = (*(("true",) * 12), "false", "1", "F", "no")
INDEXES = ("$INDEX", "$INDEX", "$INDEX-1", "$INDEX-5", "0", "x")
EVENTS_AT_THE_END = 40


class UnlessDirectory(V2):
    """A request that is skipped if its key is a directory."""

    def run(self, session: Session) -> list[str]:
        with Connection(session.server.address) as connection:
            node = json.loads(connection.request("GET", self.target).body).get("node", {})
        return ["skipped"] if node.get("dir") else super().run(session)


def _sparing_directories(step: Any) -> Any:
    if isinstance(step, Wait):
        return replace(step, changes=tuple(map(_sparing_directories, step.changes)))
    given = parse_qs(step.form or "")
    is_update = step.method == "PUT" and given.get("prevExist") in (["true"], ["1"]) and "value" not in given
    return UnlessDirectory(step.method, step.target, step.form) if is_update else step


class Generator:
    """Generates input lines for `steps` from a seed."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)

    def sequence(self, count: int, *, updates_directories: bool = False) -> tuple[V2 | Wait, ...]:
        """Generate `count` requests, followed by reads of the complete state."""
        makers = (self._put, self._get, self._delete, self._post, self._history, self._wait)
        chosen = self._random.choices(makers, (44, 16, 16, 8, 12, 1), k=count)
        lines = [maker() for maker in chosen]
        last = [f"WAIT /?recursive=true&waitIndex=$INDEX-{back}" for back in range(1, EVENTS_AT_THE_END)]
        made = steps("\n".join([*lines, "GET /?recursive=true&sorted=true", "GET /_h", "GET /a/_h?recursive=1", *last]))
        return made if updates_directories else tuple(map(_sparing_directories, made))

    def _key(self) -> str:
        return self._random.choice(FILES if self._random.random() < 0.75 else OTHERS)

    def _some(self, **chances: tuple[float, tuple[str, ...]]) -> str:
        """Choose parameters. Each keyword gives a parameter's probability and possible values."""
        given = [
            f"{name}={self._random.choice(values)}"
            for name, (probability, values) in chances.items()
            if self._random.random() < probability
        ]
        return "&".join(given)

    def _change(self) -> str:
        return self._some(
            value=(0.7, VALUES),
            dir=(0.07, BOOLEANS),
            ttl=(0.15, ("1000", "", "5000", "-1")),
            refresh=(0.06, BOOLEANS),
            noValueOnSuccess=(0.05, BOOLEANS),
        )

    def _condition(self) -> str:
        return self._some(
            prevExist=(0.25, BOOLEANS), prevValue=(0.15, VALUES), prevIndex=(0.15, INDEXES), recursive=(0.4, BOOLEANS)
        )

    def _put(self) -> str:
        return f"PUT {self._key() or '/'} {self._change()}&{self._condition()}"

    def _post(self) -> str:
        return f"POST {self._key() or '/'} {self._change()}"

    def _delete(self) -> str:
        return f"DELETE {self._key() or '/'}?{self._condition()}&{self._some(dir=(0.3, BOOLEANS))}"

    def _get(self) -> str:
        options = self._some(recursive=(0.5, BOOLEANS), sorted=(0.3, BOOLEANS), quorum=(0.2, BOOLEANS))
        return f"GET {self._key() or '/'}?{options}"

    def _history(self) -> str:
        """Watch from a past index, which usually returns immediately."""
        key = self._key() if self._random.random() < 0.05 else ""
        return f"WAIT {key or '/'}?recursive=true&waitIndex=$INDEX-{self._random.choice((1, 5, 20, 60))}"

    def _wait(self) -> str:
        """Start a watch, then make a few changes."""
        options = self._some(recursive=(0.5, ("true",)), stream=(0.8, ("true",)))
        changes = [self._random.choice((self._put, self._delete))() for _ in range(5)]
        return " | ".join([f"WAIT {self._key() or '/'}?{options}", *changes])


def main() -> int:
    """Run seeds until one differs."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds, counted up from the first")
    parser.add_argument("--ops", type=int, default=300, help="requests a sequence")
    parser.add_argument("--update-directories", action="store_true", help="include them; needs etcd 3.4")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="conformance-") as directory,
        running_pair(Path(directory), extra=("--enable-v2",)) as pair,
    ):
        for seed in range(options.seed, options.seed + options.seeds):
            sequence = Generator(seed).sequence(options.ops, updates_directories=options.update_directories)
            difference = pair.difference(case(f"seed {seed}", *sequence))
            print(difference or f"seed {seed}: the same", flush=True)  # noqa: T201 - a command
            if difference is not None:
                return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
