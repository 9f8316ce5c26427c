"""A seeded mix of growth, deletions, leases, lists, watches, compactions and restarts, which must kill no member."""
# ruff: noqa: T201

import time
from collections import Counter
from random import Random

from tests.harness.calls import call, status
from tests.harness.servers import Server, ServerError, running
from tests.memory.filling import (
    SECONDS_MAX,
    attempt,
    check_hashes,
    first_events,
    puts,
    recover,
    restart,
    revision_of,
    under,
    wait_readable,
    write,
)
from tests.memory.members import describe_usage, equal_members

_PREFIXES = (b"a/", b"b/", b"c/", b"d/")
_SHAPES = ((32, 0, 400_000), (32, 100, 200_000), (1000, 0, 50_000), (32, 4096, 20_000), (32, 500_000, 200))
"""The sizes of a key and of a value, and the most keys that one step writes."""
_INITIAL_KEYS = 22_000  # for each prefix; together three quarters of the quota in 256 MiB
_WEIGHTS = {"grow": 10, "delete": 2, "grant": 1, "revoke": 1, "read": 3, "watch": 2, "compact": 2, "restart": 1}
"""The steps of one round, which runs them in a random order. The first round is always completed."""
_TOLERATED = ("timed out", "leader changed", "no leader", "lease not found")


def check_mix(limit_bytes: int, seed: int, seconds: float) -> None:
    print(f"Seed {seed}", flush=True)
    with equal_members(3, limit_bytes) as members, running(*members):
        for prefix in _PREFIXES:  # a slow host would otherwise never get near the quota
            write(members[0], puts(prefix, range(_INITIAL_KEYS), key_bytes=1000))
        mix, end = _Mix(members, Random(seed)), time.monotonic() + seconds
        outcomes: Counter[str] = Counter()
        while time.monotonic() < end or outcomes.total() < sum(_WEIGHTS.values()):
            outcomes[outcome := mix.step()] += 1
            exits = [member.exit_code() for member in members]
            assert exits == [None] * len(members), f"a member has exited after {outcome!r}: {exits}"
            print(f"{outcome}; {describe_usage(members)}", flush=True)
        call(members[0], "/v3/kv/deleterange", {"key": "AA==", "range_end": "AA=="}, seconds_max=SECONDS_MAX)
        if status(members[0]).get("errors"):
            recover(members)
        check_hashes(members)
        print(*(f"{name}: {number}" for name, number in sorted(outcomes.items())), sep=", ")


class _Mix:
    def __init__(self, members: list[Server], random: Random) -> None:
        self._members, self._random = members, random
        self._round: list[str] = []
        self._leases: list[int] = []
        self._deleted: tuple[bytes, int] | None = None  # the last deletion's prefix and revision

    def step(self) -> str:
        if not self._round:
            self._round = self._random.sample([*_WEIGHTS], sum(_WEIGHTS.values()), counts=[*_WEIGHTS.values()])
        step = getattr(self, self._round.pop())
        try:
            outcome = step(self._random.choice(self._members), self._random.choice(_PREFIXES))
        except ServerError as error:
            if not (causes := [cause for cause in _TOLERATED if cause in str(error)]):
                raise
            wait_readable(self._members)
            return f"{step.__name__} failed ({causes[0]})"
        return f"{step.__name__} {'served' if outcome else 'refused'}"

    def grow(self, member: Server, prefix: bytes) -> object:
        random = self._random
        key_bytes, value_bytes, count_max = random.choice(_SHAPES)
        first, count = random.choice([0, random.randrange(10**9)]), random.randint(1, count_max)
        lease = random.choice([0, random.choice(self._leases or [0])])
        some = puts(prefix, range(first, first + count), key_bytes=key_bytes, value_bytes=value_bytes, lease=lease)
        return write(member, some, min(128, 1_000_000 // (key_bytes + value_bytes))) == count

    def delete(self, member: Server, prefix: bytes) -> object:
        response = call(member, "/v3/kv/deleterange", under(prefix), seconds_max=SECONDS_MAX)
        if "deleted" in response:
            self._deleted = prefix, response["header"]["revision"]
        return response

    def grant(self, member: Server, _: bytes) -> object:
        """Grant a lease for keys, and many that expire during the run."""
        for ttl in (self._random.choice([30, 3600]), *[self._random.randint(5, 120)] * 1000):
            if (response := attempt(member, "/v3/lease/grant", {"TTL": ttl})) is None:
                return None
            if ttl in (30, 3600) and len(self._leases) < 3:
                self._leases.append(response["ID"])
        return response

    def revoke(self, member: Server, _: bytes) -> object:
        if self._leases:
            call(member, "/v3/lease/revoke", {"ID": self._leases.pop(0)}, seconds_max=SECONDS_MAX)
        return call(member, "/v3/lease/leases", {}, seconds_max=SECONDS_MAX)

    def read(self, member: Server, prefix: bytes) -> object:
        target = self._random.choice(["KEY", "MOD", "CREATE", "VALUE"])
        order = {"sort_target": target, "sort_order": "DESCEND", "keys_only": True}
        return attempt(member, "/v3/kv/range", under(prefix) | order)

    def watch(self, member: Server, prefix: bytes) -> object:
        if self._deleted is None:
            return self.delete(member, prefix)
        prefix, revision = self._deleted
        request = under(prefix) | {"start_revision": revision, "prev_kv": self._random.random() < 0.5}
        return first_events(member, request).get("events")

    def compact(self, member: Server, _: bytes) -> object:
        try:
            return call(member, "/v3/kv/compaction", {"revision": revision_of(member)}, seconds_max=SECONDS_MAX)
        except ServerError as error:
            if "has been compacted" in str(error):
                return None
            raise

    def restart(self, member: Server, _: bytes) -> object:
        restart(self._random.choice([[member], self._members]))
        return True
