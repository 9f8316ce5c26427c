"""The memory quota refuses nothing that fits, and a store above it still serves all but new data."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count

from tests.harness.calls import call, status, wait_for
from tests.harness.releases import PREVIOUS, earlier_command, extract_earlier_version
from tests.harness.servers import Server, running, trioetcd_command
from tests.memory.filling import (
    JOBS,
    SECONDS_MAX,
    attempt,
    delete_all,
    puts,
    report,
    restart,
    revision_of,
    wait_readable,
    write,
)
from tests.memory.members import equal_members

CLI = (sys.executable, "-m", "trioetcd")
_HOST = """
import signal, sys
from trioetcd.embed.blocking import embed
ballast = b"x" * (850 << 20)
settings = {name.replace("-", "_"): value for name, value in (flag[2:].split("=", 1) for flag in sys.argv[1:])}
del settings["log_level"]
with embed(settings.pop("data_dir"), **settings):
    signal.pause()
"""


def check_refusals(names: list[str]) -> None:
    for name in names:
        print(f"-- {name}", flush=True)  # noqa: T201
        CASES[name]()


def _host() -> None:
    """The host program leaves its member 174 MiB of 1 GiB, which is less than the smallest supported limit."""
    with equal_members(1, 1 << 30) as members:
        members[0].use_program([sys.executable, "-c", _HOST])
        with running(*members):
            written = write(members[0], puts(b"jobs/", count()))
            report(f"Refused after {written:,} keys", members)
            assert written > 200_000
            assert "compacted the oldest" not in members[0].log_path.read_text()
            restart(members)
            delete_all(members, written)


def _no_limit() -> None:
    with equal_members(1, 0) as members, running(*members):
        assert write(members[0], puts(b"jobs/", range(300_000), key_bytes=1000)) == 300_000
        report("Took 300 MB of keys", members)


def _above_quota() -> None:
    with equal_members(1, 256 << 20) as members:
        (member,) = members
        release = extract_earlier_version(member.directory / "release", PREVIOUS)
        member.use_program(earlier_command(release))
        limiting, member.wrapper = member.wrapper, []  # without a limit, it has no quota
        with running(member):
            written = write(member, puts(b"jobs/", range(770_000)))
            report(f"{PREVIOUS} took {written:,} keys", members)
        member.use_program(trioetcd_command())
        member.wrapper = limiting
        with running(member):
            assert int(call(member, "/v3/kv/range", JOBS | {"limit": 500}, seconds_max=SECONDS_MAX)["count"]) == written
            assert attempt(member, "/v3/kv/put", {"key": "YQ=="}) is None
            delete_all(members, written)


def _standby() -> None:
    """A standby has all that its source has accepted, by replication and by a resync."""
    with equal_members(1, 256 << 20, separate=1) as members, running(members[0]):
        source, standby = members
        init_standby(source, standby)
        with running(standby):
            with replicating(source, standby):
                written = write(source, puts(b"jobs/", count()))
            report(f"The standby has the {written:,} keys that filled its source", members)
            for put in puts(b"jobs/", range(2)):
                call(source, "/v3/kv/deleterange", {"key": put["request_put"]["key"]}, seconds_max=SECONDS_MAX)
            call(source, "/v3/kv/compaction", {"revision": revision_of(source)}, seconds_max=SECONDS_MAX)
            with replicating(source, standby):
                pass
            report("It has resynced", members)
            with replicating(source, standby):
                delete_all([source], written - 2)
            run_cli("standby", "promote", "--fence-source", *_endpoints(source, standby))
            wait_readable([standby])
            assert attempt(standby, "/v3/kv/put", {"key": "YQ=="})
            assert not status(standby).get("errors")
            report("It has copied the deletion, and takes writes after its promotion", members)


def init_standby(source: Server, standby: Server) -> None:
    run_cli("snapshot", "save", snapshot := str(source.directory / "source.snap"), "--endpoints", source.client_url)
    own = [flag for flag in standby.command if flag.startswith(("--data-dir", "--name", "--initial-"))]
    run_cli("standby", "init", snapshot, *own)


@contextmanager
def replicating(source: Server, standby: Server) -> Iterator[None]:
    """Run a replicator during the block, and then until the standby has caught up."""

    def has_caught_up() -> bool | None:
        assert (replicator.poll(), standby.exit_code()) == (None, None), standby.log_tail()
        revision = call(standby, "/v3/maintenance/status", {}, seconds_max=SECONDS_MAX)["header"]["revision"]
        return int(revision) == revision_of(source) or None

    with subprocess.Popen([*CLI, "standby", "follow", *_endpoints(source, standby)]) as replicator:
        try:
            yield
            wait_for(has_caught_up, "the standby to catch up", seconds_max=2 * SECONDS_MAX, every=1)
        finally:
            replicator.terminate()


def _endpoints(source: Server, standby: Server) -> list[str]:
    return ["--endpoints", standby.client_url, "--source-endpoints", source.client_url]


def run_cli(*words: str) -> None:
    subprocess.run([*CLI, *words], stdout=subprocess.DEVNULL, timeout=SECONDS_MAX, check=True)


CASES: dict[str, Callable[[], None]] = {
    "host": _host,
    "no-limit": _no_limit,
    "above-quota": _above_quota,
    "standby": _standby,
}
