"""Implements `trioetcd join`: a member adds itself as a learner, starts, and requests its own promotion."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import trio

from trioetcd.cli.ctl.settings import credentials_of, tls_of
from trioetcd.cli.member.serve import has_log, run_production_member, serve_production
from trioetcd.config import MemberConfig
from trioetcd.join.member import Cluster, run_joining
from trioetcd.log import Logger


def join_production(endpoints: Sequence[str], options: Mapping[str, Any], flags: Mapping[str, str]) -> int:
    """Run a joining member and return the exit code. `options` holds the global client options."""
    given = {name.removeprefix("global_"): value for name, value in options.items()}
    tls = tls_of(given["cacert"], given["cert"], given["key"], skips_verify=given["insecure_skip_tls_verify"])
    credentials = credentials_of(given["user"], given["password"])
    cluster = Cluster(endpoints=endpoints, credentials=credentials, tls=tls, login_hint="use --user NAME:PASSWORD")

    async def run(config: MemberConfig, *, log: Logger, stop: trio.Event, task_status: trio.TaskStatus[object]) -> None:
        is_new, member = not has_log(config.wal_directory), partial(run_production_member, log=log)
        await run_joining(cluster, config, is_new=is_new, run=member, log=log, stop=stop, task_status=task_status)

    return serve_production({**flags, "initial-cluster-state": "existing"}, run=run)
