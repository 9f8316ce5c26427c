"""Runs the commands in docs/OPERATING.md and docs/LIMITS.md. Membership changes run under a write load."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.servers import Server
from tests.manual.page import Page
from tests.process.client import WRITER_SECONDS_MAX, Refused, call, everything, put
from tests.process.writer import Writer
from trioetcd.client import LeaseLost, PermissionDenied
from trioetcd.client.blocking import connect

pytestmark = pytest.mark.process


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    found = Page("OPERATING.md", tmp_path)
    yield found
    found.stop_all()


@pytest.fixture
def first(page: Page) -> Server:
    """The member that the page's commands start and connect to."""
    (port,) = re.findall(r"\d+$", page.here("http://127.0.0.1:2379"))
    return Server(
        kind="trioetcd",
        command=(),
        directory=page.folder,
        client_port=int(port),
        peer_port=0,
        name="m1",
        log_path=page.folder / "m1.log",
    )


def alone(page: Page) -> str:
    """Return the first member's command, adapted to a single-member cluster."""
    return re.sub(r"\\\n +--initial-cluster .*", "", page.blocks("Three members")[0])


def writing(page: Page, server: Server) -> Writer:
    def write(key: str) -> None:
        put(server, key, "x", seconds_max=WRITER_SECONDS_MAX)

    return Writer(write)


def wait_for_more(page: Page, writer: Writer) -> None:
    """Wait for another write to be acknowledged."""
    before = len(writer.acknowledged)
    page.wait_for(lambda: len(writer.acknowledged) > before, "a write")


def wait_for_voters(page: Page, server: Server, *names: str) -> None:
    """Wait until exactly these members are voters."""

    def look() -> bool:
        try:
            listed = call(server, "/v3/cluster/member/list", {})["members"]
        except OSError, Refused:  # during an election
            return False
        return sorted(one.get("name", "") for one in listed if not one.get("isLearner")) == [*names]

    page.wait_for(look, f"the voters to be {names}")


def remove(page: Page, *names: str) -> None:
    """Remove members, and wait for each to exit."""
    for name in names:
        id_of_it = f"$(.venv/bin/trioetcd member list | sed -n 's/, started, {name},.*//p')"
        page.run(f".venv/bin/trioetcd member remove {id_of_it}")
        assert page.members.pop(name).wait(60) == 0


def test_a_cluster_grows_from_one_member_to_five_and_shrinks_again(page: Page, first: Server) -> None:
    page.start(alone(page))
    page.wait_serving(alone(page))
    joining = page.blocks("Growing a cluster")
    further = [page.there(command, number) for command, number in zip(joining, "23", strict=True)]
    with writing(page, first) as writer:
        for command in joining:
            page.start(command)
        wait_for_voters(page, first, "m1", "m4", "m5")
        for command in further:
            page.start(command)
        wait_for_voters(page, first, "m1", "m2", "m3", "m4", "m5")
        at_its_own_place = page.talk(page.here(".venv/bin/trioetcd member replace m4 http://127.0.0.1:42380"))
        assert at_its_own_place.wait() == 1  # a running member must not be removed by mistake
        replace(page, "m5")
        wait_for_voters(page, first, "m1", "m2", "m3", "m4", "m6")
        remove(page, "m4", "m6")
        wait_for_more(page, writer)
        remove(page, "m2", "m3")
        wait_for_voters(page, first, "m1")
        wait_for_more(page, writer)
    assert everything(first)[1].keys() >= set(writer.acknowledged)


def replace(page: Page, name: str) -> None:
    """Kill a member, and replace it using the page's command."""
    (command,) = page.blocks("Replacing a member")
    page.kill(name)
    replacing = page.talk(command)
    assert replacing.stdout is not None
    said = next(line for line in replacing.stdout if "trioetcd serve" in line)
    listen = page.here("--listen-client-urls http://127.0.0.1:62379 --listen-peer-urls http://127.0.0.1:62380")
    advertise = page.here("--advertise-client-urls http://127.0.0.1:62379")
    start = said.strip().replace("trioetcd", ".venv/bin/trioetcd", 1)
    start = start.replace("--name 127.0.0.1", "--name m6").replace("127.0.0.1=", "m6=")
    page.start(f"{start} {listen} {advertise}")
    assert "is a voter" in replacing.stdout.read()
    assert replacing.wait() == 0


def test_three_members_lose_no_write_while_they_have_no_quorum(page: Page, first: Server) -> None:
    *serving, talk = page.blocks("Three members")
    for command in serving:
        page.start(command)
    for command in serving:
        page.wait_serving(command)
    assert "hello" in page.run(talk)
    with writing(page, first) as writer:
        wait_for_more(page, writer)
        page.kill("m2", "m3")
        failed = len(writer.failures)
        page.wait_for(lambda: len(writer.failures) > failed, "a write that fails without a quorum")
        for command in serving[1:]:
            page.start(command)
        wait_for_more(page, writer)
    assert everything(first)[1].keys() >= set(writer.acknowledged)


def fill(server: Server) -> int:
    """Overwrite one key until the database is full, and return the last accepted value."""
    for number in range(100):
        try:
            put(server, "history", f"{number:1000000}")
        except Refused as refused:
            if "database space exceeded" not in str(refused):
                raise
            return number - 1
    raise AssertionError("the database never exceeded its quota")


def test_a_database_over_quota_accepts_writes_after_the_documented_recovery(page: Page, first: Server) -> None:
    flags = "--quota-backend-bytes 16000000 --quota-alarm-auto-disarm=false --compact-when-full=false"
    page.start(f"{alone(page).strip()} {flags}")
    page.wait_serving(alone(page))
    last = fill(first)
    (way_back,) = page.blocks("When the database is full", of="LIMITS.md")
    page.environment["ETCDCTL_ENDPOINTS"] += f",localhost:{first.client_port}"  # operators list several
    page.run(way_back)
    assert int(everything(first)[1]["history"][0]) == last
    put(first, "history", "more")


def test_a_program_is_read_only_during_maintenance(page: Page, first: Server) -> None:
    page.start(alone(page))
    page.wait_serving(alone(page))
    page.run("".join(page.blocks("Turning on authentication", of="SECURITY.md")))
    page.environment["ETCDCTL_USER"] = "root:choose-one"
    (pause,) = page.blocks("Stopping writes for maintenance")
    with connect(first.client_url, credentials=("web", "choose-another")) as app, app.watch("app/key") as watch:
        with pytest.raises(LeaseLost), app.lock("app/lock", ttl=5) as lock:  # noqa: PT012 # leaving the block raises
            page.run(pause)
            assert lock.lease.lost.wait(60)
        page.wait_for(lambda: not app.get("app/lock/", prefix=True), "the lock's lease to expire")
        for write in (lambda: app.put("app/key", "x"), lambda: app.delete("app/key")):
            with pytest.raises(PermissionDenied):
                write()
        page.run("trioetcd put app/key repaired")
        assert next(watch).value == app.get_value("app/key") == b"repaired"
        page.run(pause.replace(" read ", " readwrite "))
        app.put("app/key", "x")
