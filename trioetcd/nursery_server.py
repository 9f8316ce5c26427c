"""Runs a member as a tree of tasks in nested nurseries.

    run_member
    └─ with recover(...): data directory locked, WAL and engine open            (closed last, on every exit)
       └─ core nursery:        socket reader, driver, reads, commit notices, applier, write-behind, snapshotter, ticks
          └─ peers nursery:       peer listener, transport
             └─ background nursery:   watches, compaction, versions, leases, publish, purge, ...
                └─ clients nursery:     client listeners

Each level outlives the levels inside it. A graceful shutdown transfers leadership, drains the clients, and then cancels
the other levels from the inside out. An exception in any task stops the member.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, nullcontext
from functools import partial
from typing import Final

import trio

from trioetcd.config import MemberConfig, Url, join_urls
from trioetcd.config.version import MIN_CLUSTER_VERSION, SERVER_VERSION
from trioetcd.frontend.clients import ClientFrontEnd
from trioetcd.metrics import Durations, Metrics
from trioetcd.net.sockets import BusyPoll, EpollReader
from trioetcd.node.auth.tokens import make_tokens
from trioetcd.node.background.file_descriptors import DescriptorMonitor
from trioetcd.node.background.publish import Publisher
from trioetcd.node.components import Components
from trioetcd.node.consensus.ticking import advance_first_election, tick_loop
from trioetcd.node.environment import Environment, Network, RunBlocking
from trioetcd.node.maintenance.corruption import refuse_corrupt_start
from trioetcd.node.monitoring.member_view import MemberView
from trioetcd.node.monitoring.metrics import MemberMetricsSource
from trioetcd.node.monitoring.observers import Observers
from trioetcd.node.monitoring.overview import ClusterOverview, MemberOverview
from trioetcd.node.parking import cancel_at
from trioetcd.node.peer_handler import PeerHandler
from trioetcd.node.service.registry import make_services
from trioetcd.node.startup.bootstrap import Recovered, recover
from trioetcd.node.tasks import background_tasks
from trioetcd.node.v2.services import V2Services
from trioetcd.peer.bootstrapping import fetch_peer_members, probe_cluster
from trioetcd.peer.hashes import HashFetcher
from trioetcd.peer.headers import PeerIdentity
from trioetcd.peer.leases import LeaseForwarder
from trioetcd.peer.listener import PeerListener
from trioetcd.peer.metrics import follower_stats, peer_metrics
from trioetcd.peer.overviews import OverviewFetcher
from trioetcd.peer.promotion import PromotionForwarder
from trioetcd.peer.timeouts import PeerTimeouts
from trioetcd.peer.transport import Transport

__all__ = ["run_member"]

GRACE_SECONDS: Final = 5.0
"""How long in-flight requests may continue during shutdown before they are cancelled."""

REMOVED_SECONDS: Final = 1.0
"""How long a removed leader keeps running to announce that its removal is committed, as in etcd."""

Listener = trio.abc.Listener[trio.abc.Stream]


async def run_member(
    config: MemberConfig,
    *,
    environment: Environment,
    stop: trio.Event,
    check_recovered: Callable[[MemberConfig, Recovered], None] | None = None,
    task_status: trio.TaskStatus[MemberView] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run a member until `stop` is set or the member is removed from its cluster.

    Calls `task_status.started(view)` once clients can connect. A new member starts serving requests only when the
    cluster has a leader, which requires a majority of members to be running. `check_recovered` can refuse the start by
    raising, before the member serves anything.

    Raises `StartRefused` or `OSError` for startup problems that need an operator's attention. Exceptions from the
    member's tasks propagate. Cancellation stops the member immediately, without transferring leadership, but still
    closes its files.
    """
    await _check_environment(config, environment)
    joining = await probe_cluster(config, environment)
    with recover(config, environment, joining) as recovered:
        if check_recovered is not None:
            check_recovered(config, recovered)
        if recovered.has_no_known_peers:
            recovered = await fetch_peer_members(config, environment, recovered)
        if config.initial_corrupt_check:
            await refuse_corrupt_start(
                machine=recovered.machine,
                member_id=recovered.member_id,
                source=HashFetcher(
                    dialer=environment.dialer, cluster_id=recovered.cluster_id, timeouts=PeerTimeouts.of(config)
                ),
                log=environment.log,
            )
        await _Tree(config, environment, recovered).run(stop, task_status)


async def _check_environment(config: MemberConfig, environment: Environment) -> None:
    """Fail early if a key is unreadable or an address is in use.

    No files have been created yet, so the next attempt still counts as a first start. The listeners are closed again
    because other starting members would otherwise connect and wait for a response.
    """
    make_tokens(
        config,
        replayed_index=0,
        secrets=environment.secrets,
        clock=trio.current_time,
        wall_seconds=environment.wall_seconds,
        read_file=environment.read_file,
    )
    async with (
        _listening(_peer_network(environment), config.listen_peer_urls),
        _listening(environment.network, config.listen_client_urls + config.listen_client_http_urls),
        _listening(environment.network, config.listen_metrics_urls),
    ):
        pass


def _peer_network(environment: Environment) -> Network:
    return environment.peer_network or environment.network


@asynccontextmanager
async def _listening(network: Network, urls: Sequence[Url]) -> AsyncIterator[Sequence[Listener]]:
    """Open listeners and make sure that they are closed on exit."""
    async with AsyncExitStack() as stack:
        listeners = await network.listen(urls) if urls else ()
        for listener in listeners:
            stack.push_async_callback(listener.aclose)
        yield listeners


class _Tree:
    """Owns a member's components and controls their startup and shutdown order."""

    def __init__(self, config: MemberConfig, environment: Environment, recovered: Recovered) -> None:
        self._config = config
        self._environment = environment
        self._recovered = recovered
        self._log = environment.log
        self._peer_handler = PeerHandler(machine=recovered.machine, log=environment.log)
        self._reader = EpollReader.create(
            busy_poll=BusyPoll(
                stopwatch=environment.stopwatch,
                is_enabled=config.busy_poll,
                is_processor_scarce=environment.is_processor_scarce,
            ),
            stopwatch=environment.stopwatch,
        )
        self._transport = self._make_transport()
        self._lease_forwarder = LeaseForwarder(transport=self._transport)
        durations = Durations(environment.stopwatch)
        self._components = Components(
            config=config,
            environment=environment,
            recovered=recovered,
            transport=self._transport,
            durations=durations,
        )
        self._services = make_services(
            config=config,
            recovered=recovered,
            components=self._components,
            random=environment.random,
            wall_clock=environment.wall_seconds,
            lease_forwarder=self._lease_forwarder,
            log=environment.log,
            promotion_forwarder=PromotionForwarder(transport=self._transport),
        )
        self._v2 = V2Services(
            config=config,
            components=self._components,
            services=self._services,
            followers=partial(follower_stats, self._transport),
            cluster_id=recovered.cluster_id,
            wall_seconds=environment.wall_seconds,
            log=environment.log,
        )
        self._peer_handler.attach(
            driver=self._components.driver,
            gone_leader=self._components.gone_leader,
            snapshotter=self._components.snapshotter,
            membership=self._components.membership,
            downgrades=self._components.downgrades,
            lease_primary=self._components.lease_primary,
            promotion=self._components.promotion,
        )
        self._publisher = Publisher(
            proposals=self._components.proposals,
            machine=recovered.machine,
            wait_applied=self._components.applier.wait_applied,
            member_id=recovered.member_id,
            name=config.name,
            client_urls=[str(url) for url in config.advertise_client_urls],
            election_timeout_seconds=config.election_timeout_ms / 1000,
            log=environment.log,
        )
        self._descriptors = DescriptorMonitor(log=environment.log)
        self._metrics_source = self._make_metrics_source()
        metrics = Metrics(source=self._metrics_source, durations=durations)
        self._observers = Observers(
            config=config, environment=environment, components=self._components, metrics=metrics
        )
        self._overview = MemberOverview(
            components=self._components, metrics_source=self._metrics_source, metrics=metrics
        )
        self._view = MemberView(
            components=self._components, services=self._services, metrics=metrics, metrics_source=self._metrics_source
        )
        self._front_end = ClientFrontEnd(
            config=config,
            environment=environment,
            member=self._view,
            v2=self._v2,
            cluster=ClusterOverview(
                components=self._components,
                own=self._overview.get,
                source=OverviewFetcher(dialer=environment.dialer),
                cluster_id=recovered.cluster_id,
            ),
            audit=self._observers.audit,
            reader=self._reader,
        )

    def _make_transport(self) -> Transport:
        return Transport(
            local=PeerIdentity(
                member_id=self._recovered.member_id,
                cluster_id=self._recovered.cluster_id,
                version=SERVER_VERSION,
                min_cluster_version=MIN_CLUSTER_VERSION,
                peer_urls=self._own_peer_urls(),
            ),
            handler=self._peer_handler,
            dialer=self._environment.dialer,
            timeouts=PeerTimeouts.of(self._config),
            wall_clock=self._environment.wall_seconds,
            log=self._log,
        )

    def _own_peer_urls(self) -> tuple[str, ...]:
        """Return this member's registered peer URLs, or the configured URLs if it is not registered yet."""
        own = self._recovered.machine.members.get(self._recovered.member_id)
        return tuple(map(str, self._config.initial_advertise_peer_urls)) if own is None else own.peer_urls

    def _make_metrics_source(self) -> MemberMetricsSource:
        return MemberMetricsSource(
            config=self._config,
            recovered=self._recovered,
            components=self._components,
            peers=partial(peer_metrics, self._transport),
            wall_seconds=self._environment.wall_seconds,
            descriptors=self._descriptors,
        )

    async def run(self, stop: trio.Event, task_status: trio.TaskStatus[MemberView]) -> None:
        """Run the task tree, then close the WAL thread and the socket reader."""
        open_wal_thread = self._environment.open_wal_thread
        with (
            closing(self._reader) if self._reader is not None else nullcontext(),
            open_wal_thread() if open_wal_thread else nullcontext(self._environment.run_blocking) as run_in_wal_thread,
        ):
            await self._run_levels(run_in_wal_thread, stop, task_status)

    async def _run_levels(
        self, run_in_wal_thread: RunBlocking, stop: trio.Event, task_status: trio.TaskStatus[MemberView]
    ) -> None:
        """Start the nurseries from the outside in, and stop them in reverse order."""
        components = self._components
        async with (
            _listening(_peer_network(self._environment), self._config.listen_peer_urls) as peer_listeners,
            _listening(self._environment.network, self._config.listen_client_urls) as client_listeners,
            _listening(self._environment.network, self._config.listen_client_http_urls) as http_listeners,
            trio.open_nursery() as core,
        ):
            if self._reader is not None:
                await core.start(self._reader.run)
            await core.start(components.driver.run, run_in_wal_thread)
            core.start_soon(components.reads.run, components.driver.flush)
            core.start_soon(components.commit_notices.run, components.driver.flush)
            await core.start(components.write_behind.run)
            await core.start(components.applier.run)
            await core.start(components.snapshotter.run)
            await core.start(self._tick)
            async with trio.open_nursery() as peers:
                await self._start_peers(peers, peer_listeners)
                peers.start_soon(self._advance_first_election)
                async with trio.open_nursery() as background:
                    await self._start_background_tasks(background)
                    if self._config.listen_metrics_urls:
                        await self._serve_metrics(background)
                    await self._serve_clients(client_listeners, http_listeners, stop, task_status)
                    background.cancel_scope.cancel()
                await self._hand_over()  # in case leadership returned while the clients drained
                peers.cancel_scope.cancel()
            await components.write_behind.flush()
            core.cancel_scope.cancel()

    async def _tick(self, *, task_status: trio.TaskStatus[None]) -> None:
        def tick() -> None:
            self._components.handover.tick()
            self._components.driver.tick()

        await tick_loop(
            tick=tick,
            tick_seconds=self._config.tick_seconds,
            note_late=self._metrics_source.count_late_tick,
            log=self._log,
            task_status=task_status,
        )

    async def _advance_first_election(self) -> None:
        await self._components.applier.wait_applied(self._recovered.hard_state.commit)
        await advance_first_election(
            tick=self._components.driver.tick,
            campaign=self._components.driver.campaign,
            election_ticks=self._config.election_ticks,
            is_only_member=lambda: not self._transport.status().peers,
            active_peers=lambda: sum(peer.active for peer in self._transport.status().peers),
            enabled=self._config.initial_election_tick_advance,
        )

    async def _start_peers(self, nursery: trio.Nursery, listeners: Sequence[Listener]) -> None:
        """Start the listener before the transport, because a dialed peer may connect back immediately."""
        listener = PeerListener(
            listeners=listeners,
            transport=self._transport,
            handler=self._peer_handler,
            wall_clock=self._environment.wall_seconds,
            log=self._log,
            overview=self._overview.get,
            contains_defects=self._environment.contains_defects,
        )
        await nursery.start(listener.run)
        self._components.membership.changed()
        await nursery.start(self._transport.run)
        self._log.info("serving peers", urls=join_urls(self._config.listen_peer_urls))

    async def _start_background_tasks(self, nursery: trio.Nursery) -> None:
        runs = background_tasks(
            config=self._config,
            environment=self._environment,
            recovered=self._recovered,
            components=self._components,
            transport=self._transport,
            hashes=HashFetcher(
                dialer=self._environment.dialer,
                cluster_id=self._recovered.cluster_id,
                timeouts=self._transport.timeouts,
            ),
            log=self._log,
        )
        runs += [self._lease_forwarder.run, self._publisher.run, self._descriptors.run]
        runs += [self._v2.keys.run, self._v2.expiry.run]
        tracer = self._observers.tracer
        if tracer is not None and self._config.tracing is not None:
            from trioetcd.node.monitoring.collector import Collector  # noqa: PLC0415 # tracing is optional

            address, dialer = self._config.tracing.address, self._environment.dialer
            runs.append(Collector(tracer=tracer, address=address, dialer=dialer, log=self._log).run)
        for run in runs:
            await nursery.start(run)

    async def _serve_clients(
        self,
        listeners: Sequence[Listener],
        http_listeners: Sequence[Listener],
        stop: trio.Event,
        task_status: trio.TaskStatus[MemberView],
    ) -> None:
        """Serve clients until the member is stopped or removed, then drain in-flight requests.

        Clients can connect immediately, but are served only after the member has published its attributes.
        """
        task_status.started(self._view)
        is_servable = await self._wait_servable(stop)
        served = self._front_end.make_listeners(listeners, http_listeners)
        async with trio.open_nursery() as clients:
            for listener in served:
                await clients.start(listener.run)
            if is_servable:
                self._log.info("ready to serve client requests", urls=join_urls(self._config.listen_client_urls))
                self._environment.notify("READY=1")
            await self._wait_for_end(stop)
            self._environment.notify("STOPPING=1")
            await self._hand_over()  # clients that move to other members must find a leader there
            for listener in served:
                listener.stop(grace_seconds=GRACE_SECONDS)

    async def _wait_servable(self, stop: trio.Event) -> bool:
        """Wait until clients can be served. Return False if the member is stopped or removed first."""
        is_servable = False
        async with trio.open_nursery() as first:
            for event in (stop, self._components.membership.removed):
                first.start_soon(cancel_at, event, first.cancel_scope)
            await self._publisher.wait_servable()
            is_servable = True
            first.cancel_scope.cancel()
        return is_servable

    async def _serve_metrics(self, nursery: trio.Nursery) -> None:
        """Start the metrics and health listener. It runs in the background nursery so probes work while draining."""
        urls = self._config.listen_metrics_urls
        listener = self._front_end.make_metrics_listener(await self._environment.network.listen(urls))
        await nursery.start(listener.run)
        self._log.info("serving metrics", urls=join_urls(urls))

    async def _wait_for_end(self, stop: trio.Event) -> None:
        async with trio.open_nursery() as either:
            for event in (stop, self._components.membership.removed):
                either.start_soon(cancel_at, event, either.cancel_scope)
        if self._components.membership.removed.is_set():
            self._log.warning("the member has been permanently removed from the cluster; stopping")
            self._log.warning("this data directory cannot be reused: to rejoin, move it aside and run trioetcd join")
            if self._components.leadership.is_leader:
                with trio.move_on_after(REMOVED_SECONDS):
                    await stop.wait()

    async def _hand_over(self) -> None:
        await self._components.handover.before_stop(self._config.election_timeout_ms / 1000)
