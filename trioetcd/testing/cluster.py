"""An in-process cluster whose clock, disks and network are controlled by the test.

    async def test_a_leader_is_replaced(autojump_clock):
        async with MemoryCluster(3) as cluster:
            await cluster.client.put("key", "value")
            await (await cluster.wait_leader()).kill()
            assert (await cluster.client.get("key")).kvs[0].value == b"value"

Each member runs the production code (`nursery_server.run_member`), from its listeners to its WAL. Only the environment
is simulated: machines (`testing.member`), disks (`testing.disk`, `testing.engines`) and the network
(`testing.network`). Members use Trio's clock, so `trio.testing.MockClock(autojump_threshold=0)` skips idle time.
`simulation.simulate` also seeds the scheduler, which makes runs reproducible.
"""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Self

import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import Client, EtcdError
from trioetcd.config import InitialMember, MemberConfig, Url, parse_url
from trioetcd.log import Logger
from trioetcd.scheduling.slicing import SLICE_SIZE, SliceSize
from trioetcd.testing.member import MemoryMember, open_client
from trioetcd.testing.network import MemoryNetwork

__all__ = ["MemoryCluster"]


_PEER_PORT, _CLIENT_PORT = 2380, 2379
_POLL_SECONDS = 0.05
_SERVING_SECONDS_MAX = 30.0
_ENTRY_OVERHEAD_BYTES_MAX = 400_000

# Errors after which a membership change can be retried.
_TRANSIENT_ERRORS = {
    kind.message for kind in (ErrorKind.UNHEALTHY, ErrorKind.LEARNER_NOT_READY, ErrorKind.MEMBER_NOT_ENOUGH_STARTED)
}


class MemoryCluster:
    """A simulated cluster: `async with MemoryCluster(3, seed=7, snapshot_count=10) as cluster`.

    Entering the block starts all members, and waits until there is a leader and every member serves clients. Leaving it
    cancels them. Members and their hosts are named m0, m1 and so on, and clients connect from a host named `client`.

    `disk_seconds` is the fsync latency. A small `slice_size` makes even small requests yield to other work.
    `client_urls` overrides the members' client URLs. Additional keyword arguments are passed to every `MemberConfig`.

    Attributes:
        members: All members, whether running or not.
        client: A `trioetcd.client.Client` connected to the initial members.
        network: The simulated network.
    """

    members: Sequence[MemoryMember]
    client: Client

    def __init__(
        self,
        size: int = 3,
        *,
        seed: int = 0,
        disk_seconds: float = 0.0,
        wal_segment_bytes: int | None = None,
        slice_size: SliceSize = SLICE_SIZE,
        log: Logger | None = None,
        start: bool = True,
        client_urls: Sequence[Url] = (),
        _on_start: Callable[[MemoryMember], None] = lambda _: None,
        **overrides: Any,
    ) -> None:
        self.network = MemoryNetwork()
        self.members = ()
        self._random = Random(f"{seed} cluster")  # noqa: S311 # reproducible by design
        self._seed = seed
        self._size = size
        self._disk_seconds = disk_seconds
        self._wal_segment_bytes = wal_segment_bytes
        self._slice_size = slice_size
        self._log = log
        self._start = start
        self._client_urls = client_urls
        self._on_start = _on_start
        self._overrides = overrides
        self._running: AbstractAsyncContextManager[None] = self._run()

    async def __aenter__(self) -> Self:
        await self._running.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        return await self._running.__aexit__(kind, error, traceback)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self.members = tuple(self._make_member(self._config(number)) for number in range(self._size))
            async with open_client(self.network, [one.client_url for one in self.members], self._random) as self.client:
                if self._start:
                    await self.start_all()
                    await self.wait_leader()
                    # If an fsync outlasts the request timeout, no member serves until the test speeds its disk up.
                    with trio.move_on_after(_SERVING_SECONDS_MAX):
                        await self.wait_for(self._is_serving, "every member to serve", timeout_seconds=math.inf)
                try:
                    yield
                finally:
                    for member in self.members:
                        member.release_disk()  # a member cannot stop while it waits for its disk
            nursery.cancel_scope.cancel()

    def _make_member(self, config: MemberConfig) -> MemoryMember:
        name = config.name
        return MemoryMember(
            config=config,
            network=self.network,
            nursery=self._nursery,
            random=Random(f"{self._seed} {name}"),  # noqa: S311 # reproducible by design
            disk_seconds=self._disk_seconds,
            wal_segment_bytes=self._wal_segment_bytes or _small_segment_bytes(config),
            slice_size=self._slice_size,
            log=None if self._log is None else self._log.bind(logger=name),
            _on_start=self._on_start,
        )

    def _config(self, number: int, **joining: Any) -> MemberConfig:
        peer_urls = (_peer_url(number),)
        client_urls = (
            self._client_urls[number] if number < len(self._client_urls) else Url("http", _host(number), _CLIENT_PORT),
        )
        settings: dict[str, Any] = {
            "name": f"m{number}",
            "data_dir": Path("/data"),
            "listen_peer_urls": peer_urls,
            "initial_advertise_peer_urls": peer_urls,
            # The simulated network has no TLS: `MemoryServer` terminates it in front of an https URL.
            "listen_client_urls": tuple(parse_url(str(url).replace("https:", "http:", 1)) for url in client_urls),
            "advertise_client_urls": client_urls,
            "initial_cluster": tuple(InitialMember(f"m{one}", (_peer_url(one),)) for one in range(self._size)),
        }
        return MemberConfig(**settings | self._overrides | joining)

    # -- membership

    async def add_member(self, *, is_learner: bool = False, through: Client | None = None) -> MemoryMember:
        """Add and start a member, without waiting for it to catch up.

        Retries until the cluster is healthy enough for the change. `through` is the client to use (default: `client`).
        """
        member = self.new_member(await self.call_member_add(is_learner=is_learner, through=through))
        await member.start()
        return member

    async def call_member_add(self, *, is_learner: bool = False, through: Client | None = None) -> m.MemberAddResponse:
        """Send a MemberAdd request for the next member. Pass the response to `new_member`."""
        request = m.MemberAddRequest(peerURLs=[str(_peer_url(self._size))], isLearner=is_learner)
        added: m.MemberAddResponse = await self._when_healthy(lambda: (through or self.client).call(request))
        return added

    def new_member(self, added: m.MemberAddResponse) -> MemoryMember:
        """Create the added member on a new machine, configured to join the cluster but not started."""
        initial = tuple(
            InitialMember(one.name or f"unnamed-{one.ID:x}", tuple(map(parse_url, one.peerURLs)))
            for one in added.members
            if added.member is not None and one.ID != added.member.ID
        )
        name = f"m{self._size}"
        initial += (InitialMember(name, (_peer_url(self._size),)),)
        config = self._config(self._size, initial_cluster=initial, initial_cluster_state="existing")
        self._size += 1
        member = self._make_member(config)
        self.members = (*self.members, member)
        return member

    async def promote_member(self, member: MemoryMember, *, through: Client | None = None) -> None:
        """Promote a learner to a voter once it has caught up."""
        request = m.MemberPromoteRequest(ID=member.id)
        await self._when_healthy(lambda: (through or self.client).call(request))

    async def remove_member(self, member: MemoryMember, *, through: Client | None = None) -> None:
        """Remove a member from the cluster and from `members`, and wait for it to exit."""
        request = m.MemberRemoveRequest(ID=member.id)
        await self._when_healthy(lambda: (through or self.client).call(request))
        self.members = tuple(self.others(member))
        await member.wait_ended()

    @staticmethod
    async def _when_healthy[T](call: Callable[[], Awaitable[T]]) -> T:
        """Retry a membership change until the cluster is ready for it. Raises AssertionError after 30 seconds."""
        with trio.move_on_after(30.0):
            while True:
                try:
                    return await call()
                except EtcdError as error:
                    if error.message not in _TRANSIENT_ERRORS:
                        raise
                await trio.sleep(_POLL_SECONDS)
        raise AssertionError("the cluster was not healthy enough for the change within 30 s")

    # -- cluster state and faults

    @property
    def running(self) -> list[MemoryMember]:
        """The running members."""
        return [member for member in self.members if member.is_running]

    def leader(self) -> MemoryMember | None:
        """Return the running leader with the highest term, or None."""
        leaders = [member for member in self.running if member.is_leader]
        return max(leaders, key=lambda member: member.parts.leadership.term, default=None)

    def others(self, member: MemoryMember) -> list[MemoryMember]:
        """Return all members except `member`."""
        return [one for one in self.members if one is not member]

    async def start_all(self) -> None:
        """Start every member that is down."""
        async with trio.open_nursery() as nursery:
            for member in self.members:
                if member.is_down:
                    nursery.start_soon(member.start)

    async def wait_leader(self, *, timeout_seconds: float = 30.0) -> MemoryMember:
        """Wait until a majority of voters follow one leader, and return it. Raises AssertionError on timeout."""

        def followed() -> MemoryMember | None:
            leader = self.leader()
            if leader is None:
                return None
            voters = leader.parts.machine.applied.conf_state.voters
            following = {one.id for one in self.running if one.parts.leadership.lead == leader.id}
            return leader if len(following.intersection(voters)) > len(voters) // 2 else None

        return await self.wait_for(followed, "a leader that most members follow", timeout_seconds=timeout_seconds)

    async def wait_converged(self, *, timeout_seconds: float = 60.0) -> str:
        """Wait until all running members have applied the leader's entire log, and return their state digest.

        Raises AssertionError on timeout, or if the digests differ.
        """
        await self.wait_for(
            self._is_converged, "all members to apply the leader's log", timeout_seconds=timeout_seconds
        )
        digests = {member.name: member.digest() for member in self.running}
        assert len(set(digests.values())) == 1, (
            f"members that have applied the same log have different state: {digests}"
        )
        return digests.popitem()[1]

    async def wait_for[T](self, look: Callable[[], T | None], what: str, *, timeout_seconds: float = 30.0) -> T:
        """Poll `look` every 50 ms and return its first truthy result. Raises AssertionError on timeout."""
        with trio.move_on_after(timeout_seconds):
            while not (seen := look()):  # noqa: ASYNC110 # an arbitrary condition has no event to wait for
                await trio.sleep(_POLL_SECONDS)
            return seen
        raise AssertionError(f"timed out after {timeout_seconds} s waiting for {what}: {self.describe()}")

    def describe(self) -> str:
        """Describe the state of every member in one line."""
        return "; ".join(_describe(member) for member in self.members)

    def partition(self, one_side: Sequence[int], other_side: Sequence[int], *, one_way: bool = False) -> None:
        """Block traffic between two groups of member numbers; with `one_way`, only from the first to the second."""
        for here in one_side:
            for there in other_side:
                self.network.partition(f"m{here}", f"m{there}", one_way=one_way)

    def isolate(self, member: MemoryMember) -> None:
        """Partition a member from its peers. Clients can still reach it."""
        for other in self.others(member):
            self.network.partition(member.name, other.name)

    def heal(self) -> None:
        """Undo all partitions."""
        self.network.heal()

    def _is_serving(self) -> bool:
        return all(member.is_serving for member in self.running)

    def _is_converged(self) -> bool:
        leader = self.leader()
        if leader is None:
            return False
        last_index = leader.parts.driver.status().last_index
        machines = [member.parts.machine for member in self.running]
        return all(machine.applied.index == last_index and machine.is_written for machine in machines)


def _host(number: int) -> str:
    return f"10.0.0.{number + 1}"


def _small_segment_bytes(config: MemberConfig) -> int:
    """A simulated disk keeps each WAL segment in memory, but an entry must fit into half of one."""
    return max(4_000_000, 2 * (config.max_request_bytes + _ENTRY_OVERHEAD_BYTES_MAX))


def _peer_url(number: int) -> Url:
    return Url("http", _host(number), _PEER_PORT)


def _describe(member: MemoryMember) -> str:
    if not member.is_running:
        return f"{member.name} is down"
    driver, applied = member.parts.driver.status(), member.parts.applier.applied_index
    role = "leads" if member.is_leader else f"follows {member.parts.leadership.lead:x}"
    return (
        f"{member.name} ({member.id:x}) {role} in term {driver.term}, "
        f"log {driver.last_index}, commit {driver.commit}, applied {applied}"
    )
