"""The client: the calls of etcd's API, and what is made of them."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from random import Random
from typing import TypeVar, get_args

import trio

from trioetcd.client.barrier import Barrier
from trioetcd.client.blocks import Tasks, background
from trioetcd.client.calls import Calls
from trioetcd.client.channel import Channel, Credentials, Session
from trioetcd.client.election import Election
from trioetcd.client.endpoints import OpenStream, network, parse_endpoints
from trioetcd.client.errors import Compacted
from trioetcd.client.key_queue import KeyQueue
from trioetcd.client.keys import Text, to_bytes
from trioetcd.client.link import Link, Transport
from trioetcd.client.links import Links
from trioetcd.client.lock import Lock, open_lock
from trioetcd.client.mirror import Mirror, open_mirror
from trioetcd.client.namespace import Namespace
from trioetcd.client.queue import Queue
from trioetcd.client.registration import Registration, open_registration
from trioetcd.client.scan import Scan
from trioetcd.client.shared_lock import SharedKeyQueue
from trioetcd.client.tls import Tls
from trioetcd.client.transaction import Attempts, Transaction
from trioetcd.client.watch import Watch

T = TypeVar("T")


@asynccontextmanager
async def connect(
    endpoints: Sequence[str],
    *,
    credentials: tuple[str, str] | None = None,
    tls: Tls | ssl.SSLContext | None = None,
    ssl_context: ssl.SSLContext | None = None,
    connections_max: int = 100,
    dial_seconds: float = 2.0,
    retry_seconds: float = 30.0,
    open_stream: OpenStream | None = None,
    random: Random | None = None,
    transport: Transport | None = None,
) -> AsyncIterator[Client]:
    """A client of the cluster whose members' client URLs are `endpoints`, for the length of the block.

    Connections are opened when they are needed, and nothing is left after the block. `credentials` are user and
    password. `tls` is for https endpoints; with it, endpoints without a scheme are https. Raises ValueError for
    certificates that cannot be used. `ssl_context` is the former name of `tls`.

    An endpoint that does not answer for `dial_seconds` while it is connected to counts as away. While no endpoint can
    serve, reads are tried again, and so are writes that were surely not sent, for `retry_seconds` or until the caller's
    own deadline. `open_stream` opens connections by other means than the network.

    `transport` is "auto" (gRPC where the server has it, else JSON), "grpc" or "json"; with `open_stream` it is "json",
    unless it is given. Over JSON at most `connections_max` calls are under way, and further ones wait.

        async with connect(["http://127.0.0.1:2379"]) as client:
            await client.put("greeting", "hello")
            response = await client.get("greeting")
            assert response.kvs[0].value == b"hello"

    Deadlines are cancel scopes: `with trio.fail_after(2): await client.get("greeting")`.
    """
    random = random or Random()  # noqa: S311 # it spreads waits, it guards nothing
    async with open_channel(
        endpoints,
        credentials=credentials,
        tls=tls or ssl_context,
        connections_max=connections_max,
        dial_seconds=dial_seconds,
        retry_seconds=retry_seconds,
        open_stream=open_stream,
        random=random,
        transport=transport,
    ) as channel:
        yield Client(channel=channel, random=random)


@asynccontextmanager
async def open_channel(
    endpoints: Sequence[str],
    *,
    credentials: tuple[str, str] | None = None,
    tls: Tls | ssl.SSLContext | None = None,
    connections_max: int = 100,
    dial_seconds: float = 2.0,
    retry_seconds: float = 30.0,
    open_stream: OpenStream | None = None,
    random: Random,
    transport: Transport | None = None,
) -> AsyncIterator[Channel]:
    """Open the channel that a client sends its calls through; the arguments are those of `connect`."""
    if not trio.lowlevel.in_trio_run():
        raise RuntimeError(
            "this client needs Trio's loop (trio.run): trioetcd.client.aio is for asyncio, "
            "trioetcd.client.blocking for programs without a loop"
        )
    transport = transport or ("auto" if open_stream is None else "json")
    if transport not in get_args(Transport):
        raise ValueError(f"expected a transport of {', '.join(get_args(Transport))}, not {transport!r}")
    places = parse_endpoints(endpoints, scheme="http" if tls is None else "https")
    open_grpc = open_stream or network(tls, has_grpc=True)
    open_stream = open_stream or network(tls, has_grpc=False)
    json_calls = trio.CapacityLimiter(connections_max)
    async with background() as nursery:
        tasks = Tasks(nursery)
        links = Links(
            places,
            partial(
                Link,
                open_stream=open_stream,
                open_grpc=open_grpc,
                dial_seconds=dial_seconds,
                transport=transport,
                json_calls=json_calls,
                tasks=tasks,
            ),
        )
        session = Session(None if credentials is None else Credentials.of(credentials))
        try:
            yield Channel(links=links, session=session, retry_seconds=retry_seconds, random=random)
        finally:
            await links.aclose()
            tasks.cancel()


class Client(Calls):
    """Calls to a cluster; made by `connect`. Any number of tasks may use it at once.

    Keys and values are bytes, or text that stands for its UTF-8. A call that fails raises an `EtcdError`. While no
    endpoint can serve, reads are tried again (see `retry_seconds` of `connect`). A write is never repeated once it was
    sent: when it raises `Unavailable` or `DeadlineExceeded`, or is cancelled, it may or may not have happened.
    """

    def mirror(
        self, key: Text, *, prefix: bool = False, range_end: Text | None = None
    ) -> AbstractAsyncContextManager[Mirror]:
        """The key, or the keys of a range as in `get`, as a mapping that follows the server during the block.

            async with client.mirror("config/", prefix=True) as config:
                async for _ in config.changes():
                    print(config["config/color"])

        The block begins when the mapping is filled. Nothing is missed, over broken connections and compactions too. An
        error by which the server refuses ends the block.
        """

        def read() -> Scan:
            return self.scan(key, prefix=prefix, range_end=range_end)

        def watch(start_revision: int) -> AbstractAsyncContextManager[Watch]:
            return self.watch(key, prefix=prefix, range_end=range_end, start_revision=start_revision)

        return open_mirror(read=read, watch=watch, random=self._random)

    def lock(self, name: Text, *, ttl: int = 10) -> AbstractAsyncContextManager[Lock]:
        """Wait for the lock of a name, first come, first served, and hold it during the block.

            async with client.lock("jobs") as lock:
                await client.txn(compare=[lock.guard], success=[put_op("jobs/next", "8")])

        The lock has a lease of `ttl` seconds that is kept alive. When the lease is lost the block is cancelled, as with
        `lease`. Requests that the block has sent may still arrive after another client has got the lock. To prevent
        that, write in transactions with `lock.guard`, or send `lock.revision` along as a fencing token.
        """
        return open_lock(queue=self._key_queue(name), lease=self.lease(ttl))

    def election(self, name: Text) -> Election:
        """The election of a name: to campaign in, to observe, to ask who leads."""

        def watch(prefix: bytes, *, start_revision: int) -> AbstractAsyncContextManager[Watch]:
            return self.watch(prefix, prefix=True, start_revision=start_revision)

        return Election(queue=self._key_queue(name), open_lease=self.lease, open_watch=watch)

    def read_lock(self, name: Text, *, ttl: int = 10) -> AbstractAsyncContextManager[Lock]:
        """Wait until no writer holds or waits for the read-write lock of a name, and keep writers out in the block.

        Any number of clients may hold it so at once. Leases and guards are as with `lock`, which is another lock.
        """
        queue = SharedKeyQueue(channel=self._channel, random=self._random, name=name, writes=False)
        return open_lock(queue=queue, lease=self.lease(ttl))

    def write_lock(self, name: Text, *, ttl: int = 10) -> AbstractAsyncContextManager[Lock]:
        """Wait until nobody else holds the read-write lock of a name, and hold it alone during the block."""
        queue = SharedKeyQueue(channel=self._channel, random=self._random, name=name, writes=True)
        return open_lock(queue=queue, lease=self.lease(ttl))

    def barrier(self, key: Text) -> Barrier:
        """A barrier: `async with barrier.hold():` keeps those back who call `await barrier.wait()`."""
        return Barrier(self, key)

    def queue(self, name: Text) -> Queue:
        """A queue: `put` an item, `get` the next one, or `work` on it, so that it is not lost if this program dies."""
        return Queue(self, self._random, name)

    def register(self, key: Text, value: Text = b"", *, ttl: int = 10) -> AbstractAsyncContextManager[Registration]:
        """Have a key there during the block, to say that something is: a service, a host.

            async with client.register("services/web/7", "10.0.0.7:80"):
                await serve()

        Its lease of `ttl` seconds is kept alive. If it is lost all the same, the key is written anew as soon as a
        server can be reached, and the block goes on.
        """
        return open_registration(Registration(self, self._random, key=key, value=value, ttl=ttl))

    async def transact(self, function: Callable[[Transaction], Awaitable[T]]) -> T:
        """Run a function that reads and writes as if it were alone; what it returns.

            async def move(txn: Transaction) -> None:
                txn.put("to", await txn.get("from") or b"")
                txn.delete("from")

            await client.transact(move)

        Nothing is written before the function has returned. When others have changed what it read or writes, it is run
        again; so it should do nothing else.
        """
        attempts = self.attempts()
        while True:
            transaction = attempts.begin()
            try:
                result = await function(transaction)
            except Compacted:  # the revision that it reads at: it took too long
                continue
            if await attempts.commit(transaction):
                return result

    def attempts(self) -> Attempts:
        """The loop of `transact`, for what calls the function in another way."""
        return Attempts(self, self._random)

    def namespace(self, prefix: Text) -> Client:
        """This client for the keys that begin with `prefix`, as if there were no others and they had no prefix.

        It holds for all that it offers, locks and elections too. Connections are shared.
        """
        return Client(channel=Namespace(self._channel, to_bytes(prefix)), random=self._random)

    def at(self, endpoint: str) -> Client:
        """This client for one of its endpoints alone: `await client.at("http://10.0.0.7:2379").status()`.

        Connections are shared. Raises ValueError for an endpoint that was not given to `connect`.
        """
        return Client(channel=self._channel.at(endpoint), random=self._random)

    def _key_queue(self, name: Text) -> KeyQueue:
        return KeyQueue(channel=self._channel, random=self._random, name=name)
