"""Constructs the client front end, which runs in the clients nursery, and the services and monitoring behind it."""

from functools import partial

import trio

from trioetcd.assembly.peers import PeersAssembly
from trioetcd.assembly.services import make_services
from trioetcd.config import MemberConfig
from trioetcd.frontend.clients import ClientFrontEnd
from trioetcd.metrics import Metrics
from trioetcd.net.sockets import EpollReader
from trioetcd.node.auth.authenticator import Authenticator
from trioetcd.node.auth.founding import Founding
from trioetcd.node.auth.passwords import Passwords
from trioetcd.node.auth.tokens import make_tokens
from trioetcd.node.background.certificates import CertificateMonitor
from trioetcd.node.background.file_descriptors import DescriptorMonitor, read_descriptors
from trioetcd.node.components import Components
from trioetcd.node.environment import Environment
from trioetcd.node.maintenance.downgrade import Downgrades
from trioetcd.node.monitoring.audit import AuditLog
from trioetcd.node.monitoring.calls import CallMonitor, Observer, log_calls
from trioetcd.node.monitoring.client_table import ClientTable
from trioetcd.node.monitoring.member_view import MemberView
from trioetcd.node.monitoring.metrics import MemberMetricsSource
from trioetcd.node.monitoring.overview import ClusterOverview, MemberOverview
from trioetcd.node.monitoring.traces import Tracer
from trioetcd.node.reconfig.check import ReconfigCheck
from trioetcd.node.reconfig.promotion import Promotion
from trioetcd.node.recovered import Recovered
from trioetcd.node.supervisor import Run, Supervisor
from trioetcd.node.v2.services import V2Services
from trioetcd.peer.calls.overviews import OverviewFetcher
from trioetcd.peer.metrics import follower_stats, peer_metrics
from trioetcd.peer.transport import Transport


class ClientsAssembly:
    """Adds authentication and administration to `components`, and holds the other objects that serve clients."""

    def __init__(
        self,
        config: MemberConfig,
        environment: Environment,
        recovered: Recovered,
        components: Components,
        peers: PeersAssembly,
        supervisor: Supervisor,
        reader: EpollReader | None,
    ) -> None:
        self._config = config
        self._environment = environment
        self._recovered = recovered
        self._components = components
        self._add_auth()
        self._add_administration(peers.transport)
        self.reload_limits: Run | None = None
        if (path := config.client_limits_file) is not None:
            from trioetcd.node.limits.limits_file import LimitsFile  # noqa: PLC0415 # PyYAML is slow to import

            self.reload_limits = LimitsFile(path, clients=components.clients, environment=environment).run
        self.services = make_services(config, environment, components, peers.transport, peers.lease_forwarder)
        self.v2 = V2Services(
            config=config,
            components=components,
            services=self.services,
            followers=partial(follower_stats, peers.transport),
            cluster_id=recovered.cluster_id,
            wall_seconds=environment.wall_seconds,
            log=environment.log,
        )
        self.founding = Founding(
            config=config,
            machine=recovered.machine,
            raw_node=components.raw_node,
            flush=components.driver.flush,
            wait_applied=components.applier.wait_applied,
            passwords=components.passwords,
            is_v2_open=lambda: config.enable_v2 and self.v2.auth.is_open,
            log=environment.log,
        )
        self._make_monitoring(peers.transport)
        self.front_end = ClientFrontEnd(
            config=config,
            environment=environment,
            member=self.view,
            v2=self.v2,
            cluster=ClusterOverview(
                components=components,
                own=self.overview.get,
                source=OverviewFetcher(dialer=environment.dialer),
                cluster_id=recovered.cluster_id,
            ),
            client_table=ClientTable(components=components, name=config.name),
            audit=self._audit,
            clients=components.clients,
            reader=reader,
            report_error=supervisor.report,
        )

    def _add_auth(self) -> None:
        config, environment, components = self._config, self._environment, self._components
        machine, raft_log = components.machine, self._recovered.raft_log
        # The index alone is not enough: a later leader may replace uncommitted entries with new logins.
        recovered_end = raft_log.term(raft_log.last_index()), raft_log.last_index()
        components.tokens = make_tokens(
            config,
            is_replaying=lambda: (machine.applied.term, machine.applied.index) <= recovered_end,
            secrets=environment.secrets,
            clock=trio.lowlevel.current_clock().current_time,
            wall_seconds=environment.wall_seconds,
            read_file=environment.read_file,
            buffers=components.clients.buffers,
        )
        components.authenticator = Authenticator(
            machine=machine,
            tokens=components.tokens,
            wait_applied=components.applier.wait_applied,
            wait_linearizable=components.reads.wait_linearizable,
        )
        components.passwords = Passwords(
            cost=config.bcrypt_cost, secrets=environment.secrets, run_blocking=environment.run_blocking
        )

    def _add_administration(self, transport: Transport) -> None:
        """Add the checks of membership changes, the promotion of learners, and downgrades."""
        components = self._components
        components.reconfig_check = ReconfigCheck(
            enabled=self._config.strict_reconfig_check,
            member_id=self._recovered.member_id,
            machine=components.machine,
            transport=transport,
            clock=trio.current_time,
        )
        components.promotion = Promotion(
            raw_node=components.raw_node,
            wait_linearizable=components.reads.wait_linearizable,
            reconfiguration=components.reconfiguration,
            check=components.reconfig_check,
        )
        components.downgrades = Downgrades(
            machine=components.machine, reads=components.reads, proposals=components.proposals
        )

    def _make_monitoring(self, transport: Transport) -> None:
        config, environment, recovered, components = self._config, self._environment, self._recovered, self._components
        self.descriptors = DescriptorMonitor(
            log=environment.log,
            read=partial(read_descriptors, environment.count_descriptors, environment.descriptor_limit),
        )
        self.certificates = CertificateMonitor(
            read=environment.certificate_expiries, wall_seconds=environment.wall_seconds, log=environment.log
        )
        self.metrics_source = MemberMetricsSource(
            config=config,
            recovered=recovered,
            components=components,
            peers=partial(peer_metrics, transport),
            wall_seconds=environment.wall_seconds,
            descriptors=self.descriptors,
            certificates=self.certificates,
        )
        metrics = Metrics(source=self.metrics_source, durations=components.durations)
        self._observe_calls(metrics)
        self.overview = MemberOverview(components=components, metrics_source=self.metrics_source, metrics=metrics)
        self.view = MemberView(
            components=components,
            services=self.services,
            metrics=metrics,
            metrics_source=self.metrics_source,
            descriptor_limit=environment.descriptor_limit,
            command_line=environment.command_line,
        )

    def _observe_calls(self, metrics: Metrics) -> None:
        """Create and register the call observers. The audit log and `tracer` are None when disabled."""
        config, environment, components = self._config, self._environment, self._components
        log, clock = environment.log, environment.stopwatch
        write = environment.write_audit
        self._audit = write and AuditLog(
            write=write,
            wall_seconds=environment.wall_seconds,
            clock=clock,
            is_auth_enabled=components.authenticator.is_on,
            log=log,
        )
        self.tracer = config.tracing and Tracer(
            config=config.tracing, random=environment.random, wall_seconds=environment.wall_seconds
        )
        observers: list[Observer] = []
        if config.log.level == "debug":
            observers.append(log_calls(log))
        if config.metrics == "extensive":
            observers.append(Observer(lambda call: metrics.handling.observe(call.rpc, call.seconds)))
        if self._audit is not None:
            observers.append(Observer(self._audit.observe, self._audit.wants))
        if self.tracer is not None:
            observers.append(Observer(self.tracer.observe))
        metrics.rpcs.watch(
            CallMonitor(
                clock=clock,
                log=log,
                slow_seconds=config.slow_request_seconds,
                work=components.slow_work,
                user_of=lambda context: components.authenticator.identify(context).username,
                observers=observers,
            )
        )
