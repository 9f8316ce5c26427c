"""Constructs the Raft loop and the storage that it writes to, whose tasks run in the consensus nursery."""

import math
from functools import partial
from typing import Final

import trio

from trioetcd.config import MemberConfig
from trioetcd.frontend.errors import message_bytes_max
from trioetcd.metrics import Durations
from trioetcd.net.sockets import BusyPoll, EpollReader
from trioetcd.node.compaction.compactor import Compactor
from trioetcd.node.components import Components
from trioetcd.node.consensus.applier import Applier
from trioetcd.node.consensus.archive import WalArchive
from trioetcd.node.consensus.backpressure import Backlog
from trioetcd.node.consensus.commit_notices import CommitNotices
from trioetcd.node.consensus.driver import RaftDriver
from trioetcd.node.consensus.handover import Handover
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.node.consensus.request_ids import RequestIds
from trioetcd.node.consensus.snapshotting import Snapshotter
from trioetcd.node.consensus.timeouts import TimeoutExplainer
from trioetcd.node.consensus.wal_pins import Pins
from trioetcd.node.consensus.wal_writer import WalWriter
from trioetcd.node.consensus.write_behind import WriteBehind
from trioetcd.node.diagnostics.slow_work import SlowWork
from trioetcd.node.environment import Environment
from trioetcd.node.leadership import Leadership
from trioetcd.node.leases.clock import LeaseClock
from trioetcd.node.membership import MembershipView
from trioetcd.node.reconfig.changes import Reconfiguration
from trioetcd.node.recovered import Recovered
from trioetcd.node.space.disk_monitor import DiskMonitor
from trioetcd.node.space.memory_quota import MemoryQuota
from trioetcd.node.space.quota import Quota
from trioetcd.node.standby.install import StagedInstall
from trioetcd.peer.transport import Transport
from trioetcd.raft import Config, RawNode
from trioetcd.scheduling.fairness.clients import Clients
from trioetcd.scheduling.waiters import Signal
from trioetcd.storage.costs import request_cost
from trioetcd.storage.growth import PUT_OVERHEAD_BYTES
from trioetcd.storage.wal import WalIndex
from trioetcd.util.buffer_memory import BufferMemory

# These match etcd's Raft settings (server/etcdserver/raft.go).
_MESSAGE_BYTES_MAX: Final = 1 << 20
_INFLIGHT_MESSAGES_MAX: Final = 512

_INFLIGHT_BYTES_MAX: Final = 64 << 20
"""Bounds the entries that a follower holds in memory while its disk is stalled."""


class ConsensusAssembly:
    """Adds the Raft loop to `components`. Its own attributes are the objects that no service needs."""

    def __init__(
        self,
        config: MemberConfig,
        environment: Environment,
        recovered: Recovered,
        components: Components,
        transport: Transport,
    ) -> None:
        self._config = config
        self._environment = environment
        self._recovered = recovered
        self._components = components
        self._transport = transport
        self.reader = EpollReader.create(
            busy_poll=BusyPoll(
                stopwatch=environment.stopwatch,
                is_enabled=config.busy_poll,
                is_processor_scarce=environment.is_processor_scarce,
            ),
            stopwatch=environment.stopwatch,
        )
        self._outbox = None if self.reader is None else self.reader.outbox
        self._buffers = BufferMemory(request_bytes_max=message_bytes_max(config.max_request_bytes))
        self._work = Signal()
        self._ids = RequestIds(member_id=recovered.member_id, wall_seconds=environment.wall_seconds())
        self.lease_clock = LeaseClock(tick_seconds=config.tick_seconds if environment.may_pause else math.inf)
        components.clients = Clients(outbox=self._outbox, buffers=self._buffers)
        components.machine = recovered.machine
        components.durations = recovered.machine.durations = Durations(environment.stopwatch)
        components.slow_work = SlowWork(
            clock=environment.stopwatch, log=environment.log, apply_seconds=config.slow_apply_seconds
        )
        self._add_log()
        self._add_core()
        self._add_requests()
        self._add_database()
        self._add_quotas()
        self._add_applier()
        self._add_driver()

    def _add_log(self) -> None:
        """Add the objects that write, keep and reread the WAL."""
        config, environment, recovered, components = self._config, self._environment, self._recovered, self._components

        def observe_sync(seconds: float) -> None:
            components.durations.wal_fsync.observe(seconds)
            components.slow_work.note_sync(seconds)

        components.disk_space = DiskMonitor(config=config, environment=environment)
        components.pins = Pins(
            wal=recovered.wal,
            raft_log=recovered.raft_log,
            log_bytes_max=config.raft_log_bytes,
            segment_bytes=environment.wal_segment_bytes,
            spare_bytes=components.disk_space.last_wal_spare_bytes,
            election_ticks=config.election_ticks,
        )
        components.archive = WalArchive(
            index=WalIndex(fs=environment.filesystem, directory=config.wal_directory),
            raft_log=recovered.raft_log,
            pins=components.pins,
            snapshot_bytes=lambda: components.machine.used_bytes,
            run_blocking=environment.run_blocking,
            log=environment.log,
        )
        components.wal_writer = WalWriter(
            wal=recovered.wal,
            snapshot_files=recovered.snapshot_files,
            raft_log=recovered.raft_log,
            hard_state=recovered.hard_state,
            work=self._work,
            stopwatch=environment.stopwatch,
            observe_write=components.durations.wal_write.observe,
            observe_sync=observe_sync,
        )

    def _add_core(self) -> None:
        """Add the Raft core, which starts from the state machine's applied index, and the views of its state."""
        config, recovered, components = self._config, self._recovered, self._components
        components.raw_node = RawNode(
            Config(
                id=recovered.member_id,
                election_tick=config.election_ticks,
                heartbeat_tick=1,
                storage=recovered.raft_log,
                random=self._environment.random,
                applied=components.machine.applied.index,
                max_size_per_msg=_MESSAGE_BYTES_MAX,
                max_inflight_msgs=_INFLIGHT_MESSAGES_MAX,
                max_inflight_bytes=_INFLIGHT_BYTES_MAX,
                archive=components.archive,
                max_archived_inflight_bytes=config.raft_log_bytes // 6,  # `Snapshotter` divides the rest
                pre_vote=config.pre_vote,
                first_forward_number=self._ids.next(),
            )
        )
        components.leadership = Leadership(member_id=recovered.member_id, clock=trio.current_time)
        components.membership = MembershipView(
            member_id=recovered.member_id,
            machine=components.machine,
            transport=self._transport,
            initial_peers=recovered.initial_peers,
            joins_as_learner=recovered.joins_as_learner,
        )

    def _add_requests(self) -> None:
        """Add the queues in which writes and membership changes wait for Raft."""
        config, components, machine = self._config, self._components, self._components.machine
        components.proposals = Proposals(
            next_id=self._ids.next,
            work=self._work,
            clock=trio.lowlevel.current_clock().current_time,  # faster than `trio.current_time`
            timeout_seconds=config.request_timeout_seconds,
            probe_seconds=config.election_timeout_ms / 1000,
            request_bytes_max=config.max_request_bytes,
            cost_of=partial(request_cost, machine),
            explain_timeout=TimeoutExplainer(
                leadership=components.leadership,
                transport=self._transport,
                voters=lambda: machine.applied.conf_state.voters,
                election_timeout_seconds=config.election_timeout_ms / 1000,
            ),
        )
        components.reconfiguration = Reconfiguration(
            machine=machine, next_id=self._ids.next, work=self._work, repeat_ticks=config.election_ticks
        )

    def _add_database(self) -> None:
        """Add the objects that write the state machine to the disk."""
        config, environment, recovered, components = self._config, self._environment, self._recovered, self._components
        components.engine_lock = trio.Lock()
        components.write_behind = WriteBehind(
            machine=components.machine,
            run_blocking=environment.run_blocking,
            clock=environment.stopwatch,
            observe=components.durations.backend_commit.observe,
            while_full=self.lease_clock.waiting_for_database,
            buffers=self._buffers,
        )
        components.snapshotter = Snapshotter(
            engine_folder=environment.engine_folder,
            database=config.layout.database,
            files=recovered.snapshot_files,
            wal_writer=components.wal_writer,
            raft_log=recovered.raft_log,
            machine=components.machine,
            write_behind=components.write_behind,
            pins=components.pins,
            snapshot_count=config.snapshot_count,
            catchup_entries=config.snapshot_catchup_entries,
            log_bytes_max=config.raft_log_bytes,
            engine_lock=components.engine_lock,
            run_blocking=environment.run_blocking,
            durations=components.durations,
            log=environment.log,
        )

    def _add_quotas(self) -> None:
        """Add the quotas, which the applier enforces, and the compactor, which it wakes."""
        config, environment, components = self._config, self._environment, self._components
        machine = components.machine
        components.memory_quota = memory = MemoryQuota(
            machine=machine,
            budget_bytes=config.memory_budget_bytes,
            read_used=environment.read_used_memory,
            buffers=self._buffers,
        )
        memory.follow_budget(self._share_budget)
        machine.limit_responses(memory.free_bytes)
        machine.watch_hub.buffers = self._buffers
        components.quota = quota = Quota(
            machine=machine,
            member_id=self._recovered.member_id,
            proposals=components.proposals,
            limit_bytes=config.quota_bytes,
            memory=memory,
            request_growth_bytes_max=config.max_request_bytes + PUT_OVERHEAD_BYTES * config.max_txn_ops,
            log=environment.log,
        )
        components.compactor = Compactor(
            machine=machine,
            durations=components.durations,
            wall_seconds=environment.wall_seconds,
            log=environment.log,
            is_urgent=lambda: quota.is_compaction_urgent() or memory.is_nearly_full(),
            is_memory_short=memory.is_nearly_full,
        )

    def _share_budget(self, budget_bytes: int) -> None:
        cache_bytes = self._config.cache_bytes * budget_bytes // self._config.memory_budget_bytes
        self._components.machine.resize_cache(cache_bytes)
        self._backlog.log_bytes_max = budget_bytes - cache_bytes
        self._components.snapshotter.resize_log(budget_bytes - cache_bytes)
        self._components.write_behind.follow_budget(budget_bytes)

    def _add_applier(self) -> None:
        """Add the applier, and the reads that wait for it."""
        config, environment, recovered, components = self._config, self._environment, self._recovered, self._components
        components.applier = Applier(
            machine=components.machine,
            raw_node=components.raw_node,
            wal_writer=components.wal_writer,
            proposals=components.proposals,
            reconfiguration=components.reconfiguration,
            snapshotter=components.snapshotter,
            staged_install=StagedInstall(
                member_id=recovered.member_id,
                machine=components.machine,
                raft_log=recovered.raft_log,
                wal_writer=components.wal_writer,
                snapshotter=components.snapshotter,
                proposals=components.proposals,
                spare_bytes=components.disk_space.spare_bytes,
                log=environment.log,
            ),
            membership=components.membership,
            wake_compactor=components.compactor.wake,
            quota=components.quota,
            write_behind=components.write_behind,
            clock=environment.stopwatch,
            slow_seconds=config.slow_apply_seconds,
            outbox=self._outbox,
            note_slow=components.slow_work.note_apply,
        )
        components.reads = LinearizableReads(
            core=components.raw_node,
            leadership=components.leadership,
            applied=components.applier,
            next_id=self._ids.next,
            membership=components.membership,
            timeout_seconds=config.request_timeout_seconds,
            outbox=self._outbox,
        )

    def _add_driver(self) -> None:
        """Add the driver, which connects all of the above, and the handover of leadership."""
        config, components, raft_log = self._config, self._components, self._recovered.raft_log
        log = self._environment.log
        self.commit_notices = CommitNotices(raw_node=components.raw_node)
        self._backlog = Backlog(
            raw_node=components.raw_node,
            raft_log=raft_log,
            wal_writer=components.wal_writer,
            proposals=components.proposals,
            applier=components.applier,
            snapshotter=components.snapshotter,
            machine=components.machine,
            log_bytes_max=config.raft_log_bytes,
            inflight_bytes_max=_INFLIGHT_BYTES_MAX,
            buffers=self._buffers,
            election_ticks=config.election_ticks,
            tick_seconds=config.tick_seconds,
            log=log,
        )
        components.driver = RaftDriver(
            raw_node=components.raw_node,
            raft_log=raft_log,
            wal_writer=components.wal_writer,
            work=self._work,
            transport=self._transport,
            proposals=components.proposals,
            reconfiguration=components.reconfiguration,
            reads=components.reads,
            applier=components.applier,
            snapshotter=components.snapshotter,
            pins=components.pins,
            commit_notices=self.commit_notices,
            backlog=self._backlog,
            leadership=components.leadership,
            log=log,
        )
        self.handover = Handover(
            raw_node=components.raw_node,
            driver=components.driver,
            wal_writer=components.wal_writer,
            applier=components.applier,
            leadership=components.leadership,
            transport=self._transport,
            election_ticks=config.election_ticks,
            log=log,
        )
