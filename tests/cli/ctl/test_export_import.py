"""`export` and `import` with many leases, short leases and a server's limits."""

import json
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner, Result
from trio.testing import MockClock

from tests.cli.ctl.key_writing import import_lines
from tests.node.distance import distant_cluster
from tests.node.limits.limited import limited
from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.cli.ctl.key_reports import Tally
from trioetcd.client import EtcdError
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.server import MemoryServer
from trioetcd.tools.keys.export import export_keys
from trioetcd.tools.keys.lines import KeyLine, LeaseLine, LineError, read_line

LEASES = 250


async def test_importing_or_exporting_many_leases_takes_few_round_trips(autojump_clock: MockClock):
    lines = []
    for number in range(1, LEASES + 1):
        lease = f"{number:016x}"
        lines += [
            {"lease": lease, "ttl": 60},
            *({"key": f"{lease}/{one}", "value": "", "lease": lease} for one in "xy"),
        ]
    exported, count = [], Tally("copied")
    async with distant_cluster(3, 0.05) as cluster:
        with trio.fail_after(3):
            await import_lines(cluster.client, [read_line(json.dumps(line)) for line in lines])
        with trio.fail_after(3):
            await export_keys(cluster.client, b"", exported.append, count)
    assert [json.loads(line) for line in exported] == lines


def run_import(server: MemoryServer, *lines: dict[str, object]) -> Result:
    text = "".join(f"{json.dumps(line)}\n" for line in lines)
    return CliRunner().invoke(main, ["import", f"--endpoints={server.endpoints[0]}"], input=text)


def test_import_works_with_a_server_that_limits_transactions():
    with MemoryServer(max_txn_ops=10) as server:
        assert run_import(server, *({"key": str(one), "value": ""} for one in range(25))).output == "imported 25 keys\n"


@pytest.mark.parametrize("fields", [{"key": ""}, {"lease": f"{2**64 + 5:x}"}, {"lease": f"{-(2**63) - 1:x}"}])
def test_a_line_that_no_server_accepts_is_invalid(fields):
    with pytest.raises(LineError):
        read_line(json.dumps({"key": "k", "value": ""} | fields))


async def test_a_lease_that_expires_during_a_long_import_is_granted_again(autojump_clock: MockClock):
    class Slow:
        def __getattr__(self, name):
            return getattr(cluster.client, name)

        async def txn(self, **operations):
            await cluster.client.txn(**operations)
            await trio.sleep(10)

    lines = [LeaseLine(7, 5), *(KeyLine(b"%d" % one, b"", 0) for one in range(150)), KeyLine(b"last", b"", 7)]
    async with MemoryCluster(1) as cluster:
        await import_lines(Slow(), lines)
        assert (await cluster.client.get("149")).count == 1


@pytest.mark.parametrize("max_txn_ops", [1, 4, 128])
async def test_only_missing_keeps_a_key_that_is_created_just_before_its_transaction(
    autojump_clock: MockClock, capsys: pytest.CaptureFixture[str], max_txn_ops: int
):
    """The last key's lease ends too, so the batch is repeated after some of its parts were written."""

    class Racing:
        def __getattr__(self, name):
            return getattr(client, name)

        async def txn(self, **operations):
            if not (await client.get("3")).count:
                await client.put("3", "later")
                await client.lease_revoke(7)
            return await client.txn(**operations)

    lines = [LeaseLine(7, 60), *(KeyLine(b"%d" % one, b"old", 7 * (one == 9)) for one in range(10))]
    async with MemoryCluster(1, max_txn_ops=max_txn_ops) as cluster:
        client = cluster.client
        await import_lines(Racing(), lines, only_missing=True)
        assert [pair.value async for pair in client.scan("", prefix=True)] == [b"old"] * 3 + [b"later"] + [b"old"] * 6
    assert capsys.readouterr().err == (
        "imported 9 keys\n1 key already existed, and was left unchanged\n"
        "Warning: kept 1 key with a value that differs from the file's. "
        "A program may have recreated such keys with its defaults:\n  '3'\n"
    )


async def test_a_key_that_outlives_its_lease_during_the_export_is_not_omitted(autojump_clock: MockClock):
    class Renewing:
        def __getattr__(self, name):
            return getattr(client, name)

        async def scan(self, *arguments, **options):
            async for pair in client.scan(*arguments, **options):
                yield pair
            await client.put("moved", "new", lease=2)
            await client.put("freed", "new")
            await client.lease_revoke(1)

    exported = []
    async with MemoryCluster(1) as cluster:
        client = cluster.client
        for lease in (1, 2):
            await client.call(m.LeaseGrantRequest(ID=lease, TTL=60))
        for key in ("expired", "freed", "moved"):
            await client.put(key, "old", lease=1)
        await export_keys(Renewing(), b"", exported.append, Tally("exported"))
    assert [read_line(line.decode()) for line in exported] == [
        KeyLine(b"freed", b"new", 0),
        LeaseLine(2, 60),
        KeyLine(b"moved", b"new", 2),
    ]


def test_an_export_at_an_earlier_revision_keeps_a_key_whose_lease_has_ended_only_on_request(tmp_path: Path):
    with MemoryServer() as server:

        def run(*words: object) -> Result:
            return CliRunner().invoke(main, [*map(str, words), f"--endpoints={server.endpoints[0]}"])

        leases = [{"lease": f"{one:016x}", "ttl": 60} for one in (1, 2)]
        keys = [{"key": key, "value": "old", "lease": f"{one:016x}"} for key, one in (("a", 1), ("b", 1), ("c", 2))]
        assert run_import(server, *leases, *keys).exit_code == 0  # revision 2
        assert run("put", "lock/1", "", "--lease=1").exit_code == 0
        for words in (("put", "b", "new"), ("put", "d", "new"), ("del", "c"), ("lease", "revoke", 1)):
            assert run(*words).exit_code == 0
        keeping = run("export", "--rev=3", "--keep-ended-leases")
        exported = keeping.stdout
        assert [*map(read_line, exported.splitlines())] == [
            KeyLine(b"a", b"old", 0),
            KeyLine(b"b", b"old", 0),
            LeaseLine(2, 60),
            KeyLine(b"c", b"old", 2),
        ]

        assert keeping.stderr.endswith("such keys never expire:\n  'a'\n  'b'\n")
        assert "restart that program:\n  'lock/1'\n" in keeping.stderr
        for flags in ([], ["--skip-ended-leases"]):
            skipping = run("export", "--rev=2", *flags)
            assert skipping.stdout.splitlines() == exported.splitlines()[2:]
            assert skipping.stderr == (
                "exported 1 key\nskipped 2 keys whose leases have ended "
                "(--keep-ended-leases exports them as permanent keys):\n  'a'\n  'b'\n"
            )

        (file := tmp_path / "keys.jsonl").write_text(exported)
        run("compaction", 3)
        assert "has been compacted" in run("export", file, "--rev=2").stderr
        assert file.read_text() == exported


def test_commands_accept_a_negative_lease_id_as_they_print_it():
    with MemoryServer() as server:

        def run(*words: str, text: str = "") -> str:
            result = CliRunner().invoke(main, [*words, f"--endpoints={server.endpoints[0]}"], input=text)
            assert result.exit_code == 0, result.stderr
            return result.stdout

        assert run_import(server, {"lease": "-2", "ttl": 60}).exit_code == 0
        lease = run("lease", "list").split()[-1]
        run("put", "k", "v", f"--lease={lease}")
        assert "attached keys([k])" in run("lease", "timetolive", lease, "--keys")
        assert run("txn", text=f'lease("k") = "{lease}"\n\n\n\n') == "SUCCESS\n"
        run("lease", "keep-alive", "--once", lease)
        assert run("lease", "revoke", lease) == "lease fffffffffffffffe revoked\n"
        assert run("get", "k") == ""


async def test_many_leases_are_copied_under_a_low_rate_limit(autojump_clock: MockClock, tmp_path: Path):
    """A member refuses the calls that it cannot start within five seconds, so not all of a batch fit."""
    lines = [line for one in range(1, 31) for line in (LeaseLine(one, 600), KeyLine(b"k%02d" % one, b"", one))]
    exported, count = [], Tally("copied")
    async with limited(tmp_path, "default: {calls-per-second: 2}") as world:
        await import_lines(world.cluster.client, lines)
        await export_keys(world.cluster.client, b"k", exported.append, count)
    assert [read_line(line) for line in exported] == lines


async def test_a_blocked_import_fails(autojump_clock: MockClock, tmp_path: Path):
    async with limited(tmp_path, "default: {blocked: true}") as world:
        with pytest.raises(EtcdError, match="too many requests"):
            await import_lines(world.cluster.client, [LeaseLine(1, 600)])
