"""The steps of a start that open the data directory, and decide whether the member may use it.

`steps.py` has their order, and `rules/decision.py` the decision itself, as a pure function. A peer that was down may
later show that the member must not serve, so `run_member` runs its tasks inside `handling_late_refusals`.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import cast

import trio

from trioetcd.config import MemberConfig, StartRefused, with_service_stop
from trioetcd.config.root_password import explain_refusal
from trioetcd.node.auth.founding import load_password
from trioetcd.node.auth.tokens import make_tokens
from trioetcd.node.environment import Environment, listening
from trioetcd.node.identity.standing import MustStop
from trioetcd.node.identity.statement import Statement
from trioetcd.node.maintenance.corruption import refuse_corrupt_start
from trioetcd.node.recovered import Recovered
from trioetcd.peer.calls.hashes import make_hash_fetcher
from trioetcd.raft import LogLost
from trioetcd.startup.files.directory import DataDirectory, open_directory
from trioetcd.startup.files.found_files import sync_found_files
from trioetcd.startup.files.log_end import is_unused
from trioetcd.startup.resolving import Stopped
from trioetcd.startup.rules.bootstrapping import ask_peers, decide_start
from trioetcd.startup.rules.decision import Action, Decision, Replacing, StartRefusal
from trioetcd.startup.rules.joining import Joining, peer_urls_to_query
from trioetcd.startup.rules.marks import explain_stop
from trioetcd.util.error_groups import first_error, sole_error
from trioetcd.util.stopping import until_stopped


@dataclass(kw_only=True)
class Opening:
    """A start in progress. The steps set the fields that are not arguments, in this order."""

    config: MemberConfig
    environment: Environment
    stop: trio.Event
    check_recovered: Callable[[MemberConfig, Recovered], None] | None
    stack: ExitStack
    """Keeps the files open and locked."""
    directory: DataDirectory = field(init=False)
    decided_by: MemberConfig = field(init=False)
    """The flags of the decision. Only those of a force differ from `config`."""
    peers: list[Statement] = field(init=False)
    decision: Action | Joining | Replacing = field(init=False)
    recovered: Recovered = field(init=False)


async def check_keys_and_ports(start: Opening) -> None:
    """No files have been created yet, so the next attempt still counts as a first start.

    The listeners are closed again, because other starting members would otherwise connect and wait for a response.
    """
    config, environment = start.config, start.environment
    make_tokens(
        config,
        is_replaying=lambda: False,
        secrets=environment.secrets,
        clock=trio.current_time,
        wall_seconds=environment.wall_seconds,
        read_file=environment.read_file,
    )
    async with (
        listening(environment.peer_network or environment.network, config.listen_peer_urls),
        listening(environment.network, config.listen_client_urls + config.listen_client_http_urls),
        listening(environment.network, config.listen_metrics_urls),
    ):
        pass


async def load_root_password(start: Opening) -> None:
    if (password := start.config.initial_root_password) is not None:
        start.config = replace(start.config, initial_root_password=await load_password(password, start.environment))


async def lock_directory(start: Opening) -> None:
    start.directory = start.stack.enter_context(open_directory(start.config, start.environment))


async def sync_directory(start: Opening) -> None:
    if start.directory.found is not None:
        await sync_found_files(start.environment, start.config.layout)


async def decide(start: Opening) -> None:
    directory, decision = start.directory, await _ask_and_decide(start)
    if isinstance(decision, StartRefusal):
        # A new member that can only join founds nothing, and restarts are how it waits for its cluster.
        can_only_join = directory.found is None and start.config.initial_cluster_state == "existing"
        directory.refuse(decision if can_only_join else decision._replace(message=with_service_stop(decision.message)))
    start.decision = decision


async def _ask_and_decide(start: Opening) -> Decision:
    """Return the decision, without changing any file."""
    environment, directory = start.environment, start.directory
    try:
        async with until_stopped(start.stop):
            start.decided_by = await directory.resolve_flags()
            start.peers = await ask_peers(start.decided_by, environment, directory.found)
            decision = await decide_start(start.decided_by, environment, directory.found, start.peers)
    except BaseExceptionGroup as group:
        error = sole_error(group)
    else:
        if start.stop.is_set():
            raise Stopped
        return decision
    raise error


async def require_root_password(start: Opening) -> None:
    if start.decision is not Action.FOUND:
        return
    if start.config.initial_root_password is not None:
        start.config.initial_root_password.require()
    if start.config.missing_root_password:
        raise StartRefused(explain_refusal(start.config.missing_root_password))


async def replace_former_self(start: Opening) -> None:
    if not isinstance(start.decision, Replacing):
        return
    from trioetcd.startup.join import auto_replace  # noqa: PLC0415 # it loads the client

    start.directory.check_creatable()  # a process that cannot take the former member's place must not remove it
    joining = await auto_replace.replace_former_self(start.decided_by, start.environment, start.decision, start.stop)
    if joining is None:
        raise Stopped
    start.decision, start.peers = joining, []  # the statements still list the former member


async def recover(start: Opening) -> None:
    assert not isinstance(start.decision, Replacing), "the former member must be replaced first"
    start.recovered = start.directory.recover(start.decision).with_members_from(start.peers)


async def check_identity(start: Opening) -> None:
    if start.check_recovered is not None:
        start.check_recovered(start.config, start.recovered)


async def check_hashes(start: Opening) -> None:
    if start.config.initial_corrupt_check:
        await refuse_corrupt_start(
            machine=start.recovered.machine,
            member_id=start.recovered.member_id,
            source=make_hash_fetcher(start.config, start.environment, start.recovered),
            log=start.environment.log,
        )


@contextmanager
def handling_late_refusals(start: Opening, last_index: Callable[[], int]) -> Iterator[None]:
    """Explain why a running member must not serve. If that is proven, mark its directory so that restarts fail too."""
    config, directory, recovered = start.config, start.directory, start.recovered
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


def _is_unused(recovered: Recovered) -> bool:
    """Return True if no client has ever changed this member's data."""
    log = recovered.raft_log
    return not log.snapshot().metadata.index and is_unused(log.entries(1, log.last_index() + 1, sys.maxsize))
