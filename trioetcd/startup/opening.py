"""Decides whether a member may start, and refuses the start otherwise.

`run_member` uses these in order:

    check_config              before the data directory is opened
    recover_or_refuse         before any of the member's tasks runs
    handling_late_refusals    around the tasks, because a peer that was down may later show that it must not serve

`startup/rules/decision.py` has the decision itself, as a pure function.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import cast

import trio

from trioetcd.config import MemberConfig, StartRefused, with_service_stop
from trioetcd.config.root_password import explain_refusal
from trioetcd.node.auth.founding import load_password
from trioetcd.node.environment import Environment
from trioetcd.node.identity.standing import MustStop
from trioetcd.node.identity.statement import Statement
from trioetcd.node.maintenance.corruption import refuse_corrupt_start
from trioetcd.node.recovered import Recovered
from trioetcd.peer.calls.hashes import make_hash_fetcher
from trioetcd.raft import LogLost
from trioetcd.startup.files.directory import DataDirectory
from trioetcd.startup.files.found_files import sync_found_files
from trioetcd.startup.files.log_end import is_unused
from trioetcd.startup.preflight import check_environment
from trioetcd.startup.rules.bootstrapping import ask_peers, decide_start
from trioetcd.startup.rules.decision import Action, Decision, Refusal, Replacing
from trioetcd.startup.rules.joining import peer_urls_to_query
from trioetcd.startup.rules.marks import explain_stop
from trioetcd.util.error_groups import first_error, sole_error
from trioetcd.util.stopping import until_stopped


async def check_config(config: MemberConfig, environment: Environment) -> MemberConfig:
    """Check that the flags can work in this environment, and return them with the initial root password loaded."""
    await check_environment(config, environment)
    if config.initial_root_password is None:
        return config
    return replace(config, initial_root_password=await load_password(config.initial_root_password, environment))


async def recover_or_refuse(
    config: MemberConfig,
    environment: Environment,
    directory: DataDirectory,
    stop: trio.Event,
    check_recovered: Callable[[MemberConfig, Recovered], None] | None,
) -> Recovered | None:
    """Return the state that the member starts from, or None if `stop` is set first. Raises StartRefused."""
    if directory.found is not None:
        await sync_found_files(environment, config.layout)
    if (recovered := await _start(environment, directory, stop)) is None:
        return None
    if check_recovered is not None:
        check_recovered(config, recovered)
    if config.initial_corrupt_check:
        await refuse_corrupt_start(
            machine=recovered.machine,
            member_id=recovered.member_id,
            source=make_hash_fetcher(config, environment, recovered),
            log=environment.log,
        )
    return recovered


@contextmanager
def handling_late_refusals(
    config: MemberConfig, directory: DataDirectory, recovered: Recovered, last_index: Callable[[], int]
) -> Iterator[None]:
    """Explain why a running member must not serve. If that is proven, mark its directory so that restarts fail too."""
    try:
        yield
    except* LogLost as group:
        directory.mark(str(first_error(group)), last_index())
        raise
    except* MustStop as group:
        verdict = cast("MustStop", first_error(group)).stop
        if verdict.is_proven:
            directory.mark(verdict.reason, last_index())
        if config.auto_replace and verdict.has_lost_directory and _is_unused(recovered) and peer_urls_to_query(config):
            raise StartRefused(f"{verdict.reason}. Restart it, and it replaces its former self") from None
        refusal = explain_stop(config, verdict.reason, is_listed=verdict.is_listed)
        raise StartRefused(with_service_stop(refusal)) from None


async def _start(environment: Environment, directory: DataDirectory, stop: trio.Event) -> Recovered | None:
    """Ask the peers, decide how to start, and prepare the directory. Return None if `stop` is set first."""
    if (decided := await _decide(environment, directory, stop)) is None:
        return None
    config, peers, decision = decided
    if isinstance(decision, Refusal):
        # A new member that can only join founds nothing, and restarts are how it waits for its cluster.
        can_only_join = directory.found is None and config.initial_cluster_state == "existing"
        directory.refuse(decision if can_only_join else decision._replace(message=with_service_stop(decision.message)))
    if decision is Action.FOUND and config.initial_root_password is not None:
        config.initial_root_password.require()
    if decision is Action.FOUND and config.missing_root_password:
        raise StartRefused(explain_refusal(config.missing_root_password))
    if not isinstance(decision, Replacing):
        return directory.recover(decision).with_members_from(peers)
    from trioetcd.startup.join.auto_replace import replace_former_self  # noqa: PLC0415 # it loads the client

    directory.check_creatable()  # a process that cannot take the former member's place must not remove it
    joining = await replace_former_self(config, environment, decision, stop)
    return None if joining is None else directory.recover(joining)


async def _decide(
    environment: Environment, directory: DataDirectory, stop: trio.Event
) -> tuple[MemberConfig, list[Statement], Decision] | None:
    """Return the flags, the statements and the decision, or None if `stop` is set. This changes no file."""
    try:
        async with until_stopped(stop):
            config = await directory.resolve_flags()
            peers = await ask_peers(config, environment, directory.found)
            decision = await decide_start(config, environment, directory.found, peers)
    except BaseExceptionGroup as group:
        error = sole_error(group)
    else:
        return None if stop.is_set() else (config, peers, decision)
    raise error


def _is_unused(recovered: Recovered) -> bool:
    """Return True if no client has ever changed this member's data."""
    log = recovered.raft_log
    return not log.snapshot().metadata.index and is_unused(log.entries(1, log.last_index() + 1, sys.maxsize))
