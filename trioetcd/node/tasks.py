"""The list of a member's background tasks: add a new monitor here."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from trioetcd.config import MemberConfig
from trioetcd.log import Logger
from trioetcd.node.background.auto_compaction import AutoCompactor
from trioetcd.node.background.lease_expiry import LeaseExpiry
from trioetcd.node.background.purge import Purge
from trioetcd.node.background.removed_files import RemovedFiles
from trioetcd.node.background.versions import VersionMonitor
from trioetcd.node.background.watches import ProgressNotifier, WatchResync
from trioetcd.node.components import Components
from trioetcd.node.environment import Environment
from trioetcd.node.maintenance.corruption import CorruptionCheck
from trioetcd.node.maintenance.space_monitor import SpaceMonitor
from trioetcd.node.protocols import HashSource, Transport
from trioetcd.node.startup.bootstrap import Recovered

Run = Callable[..., Awaitable[None]]
"""A component's `run` method, suitable for `nursery.start`."""


def background_tasks(
    *,
    config: MemberConfig,
    environment: Environment,
    recovered: Recovered,
    components: Components,
    transport: Transport,
    hashes: HashSource,
    log: Logger,
) -> list[Run]:
    """Return the background tasks in startup order."""
    machine, leadership, proposals = components.machine, components.leadership, components.proposals
    run_blocking = environment.run_blocking
    progress_seconds = config.watch_progress_notify_interval_seconds
    runs: list[Run] = [
        components.task_times.run,
        components.gone_leader.run,
        components.compactor.run,
        components.defragmenter.run,
        components.leaderless.run,
        components.quota.run,
        WatchResync(machine=machine).run,
        ProgressNotifier(
            machine=machine,
            compactor=components.compactor,
            interval_seconds=progress_seconds,
            random=environment.random,
        ).run,
        VersionMonitor(machine=machine, transport=transport, leadership=leadership, proposals=proposals, log=log).run,
        LeaseExpiry(lessor=components.lessor, leadership=leadership, proposals=proposals, log=log).run,
        Purge(
            wal=recovered.wal,
            snapshots=recovered.snapshot_files,
            max_wals=config.max_wals,
            max_snapshots=config.max_snapshots,
            run_blocking=run_blocking,
            log=log,
        ).run,
        RemovedFiles(machine=machine, write_behind=components.write_behind, run_blocking=run_blocking).run,
    ]
    if config.quota_bytes is not None:
        runs.append(
            SpaceMonitor(
                machine=machine,
                member_id=recovered.member_id,
                proposals=proposals,
                quota=components.quota,
                ends_alarm=config.quota_alarm_auto_disarm,
                check_known=components.known_requests.check,
                log=log,
            ).run
        )
    if config.auto_compaction is not None:
        what = config.auto_compaction
        runs.append(AutoCompactor(what=what, machine=machine, leadership=leadership, proposals=proposals, log=log).run)
    intervals = {False: config.corrupt_check_interval_seconds, True: config.compact_hash_check_interval_seconds}
    runs.extend(
        CorruptionCheck(
            machine=machine,
            leadership=leadership,
            reads=components.reads,
            proposals=proposals,
            source=hashes,
            interval_seconds=interval_seconds,
            results=components.corruption_checks,
            log=log,
            after_compactions=after_compactions,
        ).run
        for after_compactions, interval_seconds in intervals.items()
        if interval_seconds is not None
    )
    return runs
