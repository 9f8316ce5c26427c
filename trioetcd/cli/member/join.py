"""Implements `trioetcd join`: a member adds itself as a learner, starts, and requests its own promotion."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import click
import trio

from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.settings import credentials_of, tls_of
from trioetcd.cli.member.serve import run_production_member, serve_production
from trioetcd.client import Tls
from trioetcd.config import MemberConfig
from trioetcd.log import Logger
from trioetcd.startup.join.member import Cluster

_LOGIN_HINT: Final = "use --user NAME:PASSWORD, or the --cacert, --cert and --key of a user with the root role"


def join_production(endpoints: Sequence[str], options: Mapping[str, Any], flags: Mapping[str, str]) -> int:
    """Run a joining member and return the exit code. `options` holds the global client options."""
    given = {name.removeprefix("global_"): value for name, value in options.items()}
    try:
        tls = tls_of(given["cacert"], given["cert"], given["key"], skips_verify=given["insecure_skip_tls_verify"])
        credentials = credentials_of(given["user"], given["password"])
    except Refusal as refusal:
        raise click.ClickException(str(refusal)) from refusal
    is_secure = any(endpoint.startswith(("https://", "unixs://")) for endpoint in endpoints)

    async def run(config: MemberConfig, *, log: Logger, stop: trio.Event, task_status: trio.TaskStatus[object]) -> None:
        chosen = _own_tls(config) if tls is None and is_secure else tls
        cluster = Cluster(endpoints=endpoints, credentials=credentials, tls=chosen, login_hint=_LOGIN_HINT)
        config = replace(config, initial_cluster_state="existing")  # with --config-file, the flag below is ignored
        await run_production_member(config, log=log, stop=stop, task_status=task_status, cluster=cluster)

    # The cluster supplies the member list. A list in an environment file that came from another host is out of date.
    return serve_production({**flags, "initial-cluster": "", "initial-cluster-state": "existing"}, run=run)


def _own_tls(config: MemberConfig) -> Tls | None:
    """Return the member's CA and certificate if it requires client certificates, as the other members then do."""
    ca, pair = config.client_tls.trusted_ca, config.client_tls.dialling or config.client_tls.own
    if ca is None or pair is None:
        return None
    return Tls(ca=ca.path, cert=pair.certificate.path, key=pair.key.path)
