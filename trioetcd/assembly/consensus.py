"""Constructs the Raft loop and the components around it."""

import math
from collections import Counter
from functools import partial
from typing import Final

import trio

from trioetcd.config import MemberConfig
from trioetcd.frontend.errors import message_bytes_max
from trioetcd.metrics import Durations
from trioetcd.net.sockets import EpollReader
from trioetcd.node.auth.authenticator import Authenticator
from trioetcd.node.auth.passwords import Passwords
from trioetcd.node.auth.tokens import make_tokens
from trioetcd.node.background.leaderless import LeaderlessStreams
from trioetcd.node.compaction.compactor import Compactor
from trioetcd.node.compaction.reach import HistoryReach
from trioetcd.node.components import Components
from trioetcd.node.consensus.applier import Applier
from trioetcd.node.consensus.archive import WalArchive
from trioetcd.node.consensus.backpressure import Backlog
from trioetcd.node.consensus.commit_notices import CommitNotices
from trioetcd.node.consensus.driver import RaftDriver
from trioetcd.node.consensus.fast_failover import FastFailover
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
from trioetcd.node.diagnostics.task_tree import TaskTimes
from trioetcd.node.environment import Environment
from trioetcd.node.identity.standing import Standing
from trioetcd.node.leadership import Leadership
from trioetcd.node.leases.checkpoints import Checkpoints
from trioetcd.node.leases.clock import LeaseClock
from trioetcd.node.leases.lessor import Lessor
from trioetcd.node.leases.primary import LeasePrimary
from trioetcd.node.leases.stopped_time import StoppedTime
from trioetcd.node.maintenance.downgrade import Downgrades
from trioetcd.node.membership import MembershipView
from trioetcd.node.protocols import Transport
from trioetcd.node.reconfig.changes import Reconfiguration
from trioetcd.node.reconfig.check import ReconfigCheck
from trioetcd.node.reconfig.promotion import Promotion
from trioetcd.node.recovered import Recovered
from trioetcd.node.space.defragment import Defragmenter
from trioetcd.node.space.disk_monitor import DiskMonitor
from trioetcd.node.space.memory_monitor import MemoryMonitor
from trioetcd.node.space.memory_quota import MemoryQuota
from trioetcd.node.space.quota import Quota
from trioetcd.node.standby.install import StagedInstall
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


class AssembledComponents(Components):
    """Must be constructed inside `trio.run`, because the components use Trio's clock."""

    def __init__(
        self,
        *,
        config: MemberConfig,
        environment: Environment,
        recovered: Recovered,
        transport: Transport,
        durations: Durations,
        reader: EpollReader | None,
    ) -> None:
        self._outbox = None if reader is None else reader.outbox
        self._buffers = BufferMemory(request_bytes_max=message_bytes_max(config.max_request_bytes))
        self.clients = Clients(outbox=self._outbox, buffers=self._buffers)
        self._config = config
        self._environment = environment
        self._recovered = recovered
        self._transport = transport
        self._work = Signal()
        self._ids = RequestIds(member_id=recovered.member_id, wall_seconds=environment.wall_seconds())
        self.machine = recovered.machine
        self.durations = self.machine.durations = durations
        self.lease_clock = LeaseClock(tick_seconds=config.tick_seconds if environment.may_pause else math.inf)
        self.write_behind = WriteBehind(
            machine=self.machine,
            run_blocking=environment.run_blocking,
            clock=environment.stopwatch,
            observe=durations.backend_commit.observe,
            while_full=self.lease_clock.waiting_for_database,
            buffers=self._buffers,
        )
        self.disk_space = DiskMonitor(config=config, environment=environment)
        self.pins = self._make_pins()
        self.archive = WalArchive(
            index=WalIndex(fs=environment.filesystem, directory=config.wal_directory),
            raft_log=recovered.raft_log,
            pins=self.pins,
            snapshot_bytes=lambda: self.machine.used_bytes,
            run_blocking=environment.run_blocking,
            log=environment.log,
        )
        self.raw_node = self._make_raw_node()
        self.leadership = Leadership(member_id=recovered.member_id, clock=trio.current_time)
        self.membership = MembershipView(
            member_id=recovered.member_id,
            machine=self.machine,
            transport=transport,
            initial_peers=recovered.initial_peers,
            joins_as_learner=recovered.joins_as_learner,
        )
        self._make_memory()
        self.standing = self._make_standing()
        self.task_times = TaskTimes(trio.lowlevel.current_task())  # the task of `run_member`
        self.corruption_checks = Counter()
        self.compactor = Compactor(
            machine=self.machine,
            durations=durations,
            wall_seconds=environment.wall_seconds,
            log=environment.log,
            is_urgent=self._is_compaction_urgent,
            is_memory_short=self.memory_quota.is_nearly_full,
        )
        self.history_reach = HistoryReach(
            machine=self.machine, retention=config.auto_compaction, wall_seconds=environment.wall_seconds
        )
        self.leaderless = LeaderlessStreams(
            leadership=self.leadership, election_timeout_seconds=config.election_timeout_ms / 1000
        )
        self.slow_work = SlowWork(
            clock=environment.stopwatch, log=environment.log, apply_seconds=config.slow_apply_seconds
        )
        self.wal_writer = self._make_wal_writer(durations)
        self.proposals = self._make_proposals()
        self.engine_lock = trio.Lock()
        self.snapshotter = self._make_snapshotter(durations)
        self.quota = self._make_quota()
        self._make_reconfiguration()
        self.defragmenter = self._make_defragmenter(durations)
        self.applier = self._make_applier()
        self.reads = self._make_reads()
        self._make_auth()
        self.promotion = Promotion(
            raw_node=self.raw_node,
            wait_linearizable=self.reads.wait_linearizable,
            reconfiguration=self.reconfiguration,
            check=self.reconfig_check,
        )
        self.downgrades = Downgrades(machine=self.machine, reads=self.reads, proposals=self.proposals)
        self.lessor = self._make_lessor()
        self.commit_notices = CommitNotices(raw_node=self.raw_node)
        self._backlog = self._make_backlog()
        self.driver = self._make_driver()
        self.lease_primary = LeasePrimary(
            machine=self.machine, lessor=self.lessor, reads=self.reads, driver=self.driver
        )
        self.checkpoints = Checkpoints(lessor=self.lessor, driver=self.driver, applier=self.applier)
        self.stopped_time = StoppedTime(
            machine=self.machine,
            lessor=self.lessor,
            applier=self.applier,
            driver=self.driver,
            environment=environment,
            path=config.layout.lease_deadlines,
        )
        self.handover = Handover(
            raw_node=self.raw_node,
            driver=self.driver,
            wal_writer=self.wal_writer,
            applier=self.applier,
            leadership=self.leadership,
            transport=transport,
            election_ticks=config.election_ticks,
            log=environment.log,
        )
        self.fast_failover = self._make_fast_failover()

    def _make_memory(self) -> None:
        machine, environment, budget_bytes = self.machine, self._environment, self._config.memory_budget_bytes
        quota = MemoryQuota(
            machine=machine, budget_bytes=budget_bytes, read_used=environment.read_used_memory, buffers=self._buffers
        )
        quota.follow_budget(self._share_budget)
        machine.limit_responses(quota.free_bytes)
        machine.watch_hub.buffers = self._buffers
        self.memory_quota = quota
        self.memory = MemoryMonitor(machine=machine, quota=quota, environment=environment)

    def _share_budget(self, budget_bytes: int) -> None:
        cache_bytes = self._config.cache_bytes * budget_bytes // self._config.memory_budget_bytes
        self.machine.resize_cache(cache_bytes)
        self._backlog.log_bytes_max = budget_bytes - cache_bytes
        self.snapshotter.resize_log(budget_bytes - cache_bytes)
        self.write_behind.follow_budget(budget_bytes)

    def _make_pins(self) -> Pins:
        return Pins(
            wal=self._recovered.wal,
            raft_log=self._recovered.raft_log,
            log_bytes_max=self._config.raft_log_bytes,
            segment_bytes=self._environment.wal_segment_bytes,
            spare_bytes=self.disk_space.last_wal_spare_bytes,
            election_ticks=self._config.election_ticks,
        )

    def _make_raw_node(self) -> RawNode:
        """Create the Raft core, starting from the state machine's applied index."""
        return RawNode(
            Config(
                id=self._recovered.member_id,
                election_tick=self._config.election_ticks,
                heartbeat_tick=1,
                storage=self._recovered.raft_log,
                random=self._environment.random,
                applied=self.machine.applied.index,
                max_size_per_msg=_MESSAGE_BYTES_MAX,
                max_inflight_msgs=_INFLIGHT_MESSAGES_MAX,
                max_inflight_bytes=_INFLIGHT_BYTES_MAX,
                archive=self.archive,
                max_archived_inflight_bytes=self._config.raft_log_bytes // 6,  # `Snapshotter` divides the rest
                pre_vote=self._config.pre_vote,
                first_forward_number=self._ids.next(),
            )
        )

    def _make_standing(self) -> Standing:
        return Standing(
            machine=self.machine,
            directory_id=self._recovered.directory_id,
            raw_node=self.raw_node,
            raft_log=self._recovered.raft_log,
            leadership=self.leadership,
            membership=self.membership,
            election_timeout_seconds=self._config.election_timeout_ms / 1000,
            log=self._environment.log,
        )

    def _make_wal_writer(self, durations: Durations) -> WalWriter:
        def observe_sync(seconds: float) -> None:
            durations.wal_fsync.observe(seconds)
            self.slow_work.note_sync(seconds)

        return WalWriter(
            wal=self._recovered.wal,
            snapshot_files=self._recovered.snapshot_files,
            raft_log=self._recovered.raft_log,
            hard_state=self._recovered.hard_state,
            work=self._work,
            stopwatch=self._environment.stopwatch,
            observe_write=durations.wal_write.observe,
            observe_sync=observe_sync,
        )

    def _make_proposals(self) -> Proposals:
        return Proposals(
            next_id=self._ids.next,
            work=self._work,
            clock=trio.lowlevel.current_clock().current_time,  # faster than `trio.current_time`
            timeout_seconds=self._config.request_timeout_seconds,
            probe_seconds=self._config.election_timeout_ms / 1000,
            request_bytes_max=self._config.max_request_bytes,
            cost_of=partial(request_cost, self.machine),
            explain_timeout=TimeoutExplainer(
                leadership=self.leadership,
                transport=self._transport,
                voters=lambda: self.machine.applied.conf_state.voters,
                election_timeout_seconds=self._config.election_timeout_ms / 1000,
            ),
        )

    def _make_quota(self) -> Quota:
        return Quota(
            machine=self.machine,
            member_id=self._recovered.member_id,
            proposals=self.proposals,
            limit_bytes=self._config.quota_bytes,
            memory=self.memory_quota,
            request_growth_bytes_max=self._config.max_request_bytes + PUT_OVERHEAD_BYTES * self._config.max_txn_ops,
            log=self._environment.log,
        )

    def _make_snapshotter(self, durations: Durations) -> Snapshotter:
        return Snapshotter(
            engine_folder=self._environment.engine_folder,
            database=self._config.layout.database,
            files=self._recovered.snapshot_files,
            wal_writer=self.wal_writer,
            raft_log=self._recovered.raft_log,
            machine=self.machine,
            write_behind=self.write_behind,
            pins=self.pins,
            snapshot_count=self._config.snapshot_count,
            catchup_entries=self._config.snapshot_catchup_entries,
            log_bytes_max=self._config.raft_log_bytes,
            engine_lock=self.engine_lock,
            run_blocking=self._environment.run_blocking,
            durations=durations,
            log=self._environment.log,
        )

    def _make_reconfiguration(self) -> None:
        self.reconfiguration = Reconfiguration(
            machine=self.machine,
            next_id=self._ids.next,
            work=self._work,
            repeat_ticks=self._config.election_ticks,
        )
        self.reconfig_check = ReconfigCheck(
            enabled=self._config.strict_reconfig_check,
            member_id=self._recovered.member_id,
            machine=self.machine,
            transport=self._transport,
            clock=trio.current_time,
        )

    def _make_defragmenter(self, durations: Durations) -> Defragmenter:
        return Defragmenter(
            machine=self.machine,
            write_behind=self.write_behind,
            wait_compacted=self.compactor.wait_compacted,
            engine_lock=self.engine_lock,
            run_blocking=self._environment.run_blocking,
            clock=self._environment.stopwatch,
            observe=durations.defragment.observe,
            log=self._environment.log,
            quota_bytes=self._config.quota_bytes,
            free_bytes=self.disk_space.free_bytes,
            free_inodes=self.disk_space.last_free_inodes,
            is_restart_at_risk=self.memory_quota.is_restart_at_risk,
        )

    def _is_compaction_urgent(self) -> bool:
        return self.quota.is_compaction_urgent() or self.memory_quota.is_nearly_full()

    def _make_applier(self) -> Applier:
        return Applier(
            machine=self.machine,
            raw_node=self.raw_node,
            wal_writer=self.wal_writer,
            proposals=self.proposals,
            reconfiguration=self.reconfiguration,
            snapshotter=self.snapshotter,
            staged_install=StagedInstall(
                member_id=self._recovered.member_id,
                machine=self.machine,
                raft_log=self._recovered.raft_log,
                wal_writer=self.wal_writer,
                snapshotter=self.snapshotter,
                proposals=self.proposals,
                spare_bytes=self.disk_space.spare_bytes,
                log=self._environment.log,
            ),
            membership=self.membership,
            wake_compactor=self.compactor.wake,
            quota=self.quota,
            write_behind=self.write_behind,
            clock=self._environment.stopwatch,
            slow_seconds=self._config.slow_apply_seconds,
            outbox=self._outbox,
            note_slow=self.slow_work.note_apply,
        )

    def _make_auth(self) -> None:
        config, environment, raft_log = self._config, self._environment, self._recovered.raft_log
        # The index alone is not enough: a later leader may replace uncommitted entries with new logins.
        recovered_end = raft_log.term(raft_log.last_index()), raft_log.last_index()
        self.tokens = make_tokens(
            config,
            is_replaying=lambda: (self.machine.applied.term, self.machine.applied.index) <= recovered_end,
            secrets=environment.secrets,
            clock=trio.lowlevel.current_clock().current_time,
            wall_seconds=environment.wall_seconds,
            read_file=environment.read_file,
            buffers=self._buffers,
        )
        self.authenticator = Authenticator(
            machine=self.machine,
            tokens=self.tokens,
            wait_applied=self.applier.wait_applied,
            wait_linearizable=self.reads.wait_linearizable,
        )
        self.passwords = Passwords(
            cost=config.bcrypt_cost, secrets=environment.secrets, run_blocking=environment.run_blocking
        )

    def _make_reads(self) -> LinearizableReads:
        return LinearizableReads(
            core=self.raw_node,
            leadership=self.leadership,
            applied=self.applier,
            next_id=self._ids.next,
            membership=self.membership,
            timeout_seconds=self._config.request_timeout_seconds,
            outbox=self._outbox,
        )

    def _make_lessor(self) -> Lessor:
        return Lessor(
            machine=self.machine,
            leadership=self.leadership,
            clock=self.lease_clock.now,
            extension_seconds=self._config.election_timeout_ms / 1000,
            checkpoint_interval_seconds=self._config.lease_checkpoint_interval_seconds,
        )

    def _make_driver(self) -> RaftDriver:
        return RaftDriver(
            raw_node=self.raw_node,
            raft_log=self._recovered.raft_log,
            wal_writer=self.wal_writer,
            work=self._work,
            transport=self._transport,
            proposals=self.proposals,
            reconfiguration=self.reconfiguration,
            reads=self.reads,
            applier=self.applier,
            snapshotter=self.snapshotter,
            pins=self.pins,
            commit_notices=self.commit_notices,
            backlog=self._backlog,
            leadership=self.leadership,
            log=self._environment.log,
        )

    def _make_backlog(self) -> Backlog:
        return Backlog(
            raw_node=self.raw_node,
            raft_log=self._recovered.raft_log,
            wal_writer=self.wal_writer,
            proposals=self.proposals,
            applier=self.applier,
            snapshotter=self.snapshotter,
            machine=self.machine,
            log_bytes_max=self._config.raft_log_bytes,
            inflight_bytes_max=_INFLIGHT_BYTES_MAX,
            buffers=self._buffers,
            election_ticks=self._config.election_ticks,
            tick_seconds=self._config.tick_seconds,
            log=self._environment.log,
        )

    def _make_fast_failover(self) -> FastFailover:
        return FastFailover(
            driver=self.driver,
            leadership=self.leadership,
            random=self._environment.random,
            clock=trio.current_time,
            pre_vote=self._config.pre_vote,
            heartbeat_seconds=self._config.heartbeat_interval_ms / 1000,
            election_seconds=self._config.election_timeout_ms / 1000,
            log=self._environment.log,
        )
