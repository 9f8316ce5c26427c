"""A proxy that responds with a 404 page while it has no route, as Traefik does while a container restarts."""

from contextlib import asynccontextmanager, contextmanager

import trio

from tests.client.disturbances import Relay
from tests.harness.calls import wait_for
from trioetcd.client.bridge.blocking_runner import Runner
from trioetcd.client.bridge.thread import TrioThread
from trioetcd.client.transport.endpoints import parse_endpoints


class RoutingProxy(Relay):
    """`requests` lists the RPCs since the route last changed."""

    has_route = True

    def set_route(self, *, has_route):
        self.has_route, self.requests = has_route, []
        if not has_route:
            self.reset_connections()

    async def handle(self, request):
        self.requests.append(request.name)
        await (request.forward() if self.has_route else request.show_page(404))


class ListeningProxy(RoutingProxy):
    """It listens at `url`, and the test's thread controls it."""

    def __init__(self, nursery, url):
        super().__init__(nursery, None)
        self.url = url
        self._token = trio.lowlevel.current_trio_token()

    def cut_connections(self):
        self._run(self.reset_connections)

    @contextmanager
    def without_route(self):
        """Enter the block once a client has retried a read, which takes more than its fallback to JSON."""
        self._run(lambda: self.set_route(has_route=False))
        wait_for(lambda: self.requests.count("Range") > 6 or None, "retries", seconds_max=60, every=0.02)
        yield
        self._run(lambda: self.set_route(has_route=True))

    def _run(self, function):
        trio.from_thread.run_sync(function, trio_token=self._token)


@contextmanager
def proxy_for(etcd):
    """Yield a `ListeningProxy` in front of a `MemoryServer`."""

    @asynccontextmanager
    async def listening():
        async def serve(stream):
            async with await trio.open_tcp_stream(etcd.host, etcd.port) as member:  # a cancelled relay leaves it open
                await proxy.serve(stream, member, *parse_endpoints([proxy.url]))

        async with trio.open_nursery() as nursery:
            (listener,) = await trio.open_tcp_listeners(0, host=etcd.host)
            proxy = ListeningProxy(nursery, f"http://{etcd.host}:{listener.socket.getsockname()[1]}")
            await nursery.start(trio.serve_listeners, serve, [listener])
            yield proxy
            nursery.cancel_scope.cancel()

    thread = TrioThread()
    try:
        with Runner(thread, None).hold(listening()) as block:
            yield block.entered()
    finally:
        thread.stop()
