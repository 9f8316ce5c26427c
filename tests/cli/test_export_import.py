"""`export` and `import` need a few round trips for many leases, not one per lease."""

from __future__ import annotations

import json

import trio
from trio.testing import MockClock

from tests.node.distance import distant_cluster
from trioetcd.cli.ctl import export_import
from trioetcd.cli.ctl.json_lines import read_line

LEASES = 250


async def test_importing_or_exporting_many_leases_takes_few_round_trips(autojump_clock: MockClock):
    lines = []
    for number in range(1, LEASES + 1):
        lease = f"{number:016x}"
        lines += [
            {"lease": lease, "ttl": 60},
            *({"key": f"{lease}/{one}", "value": "", "lease": lease} for one in "ab"),
        ]
    exported, count = [], export_import._Count("copied")
    async with distant_cluster(3, 0.05) as cluster:
        with trio.fail_after(3):
            await export_import._import(cluster.client, (read_line(json.dumps(line)) for line in lines), count)
        with trio.fail_after(3):
            await export_import._export(cluster.client, b"", exported.append, count)
    assert [json.loads(line) for line in exported] == lines
