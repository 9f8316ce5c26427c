"""Causes each situation in docs/RECOVERY.md on three real members, and recovers with the page's commands."""

import re
import shutil
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest
import trio

from tests.harness.servers import REPOSITORY
from tests.manual.page import Page
from trioetcd.client import LeaseLost, connect
from trioetcd.storage.engine.binding import plyvel

pytestmark = pytest.mark.process

NAMES = ("m1", "m2", "m3")
NO_QUORUM, LOST_DISK, DELETED, ALL_LOST = (
    "The cluster has no quorum",
    "A member has lost its disk",
    "Keys were deleted",
    "Everything is lost",
)
SNAPSHOTS = "Saving and restoring a snapshot"
BLOCKS = {
    "First, check every member": 1,
    "One member is down": 1,
    LOST_DISK: 2,
    NO_QUORUM: 5,
    "Two clusters accept writes": 4,
    "The members' data differs": 2,
    DELETED: 7,
    "The root password is lost": 3,
    ALL_LOST: 2,
    SNAPSHOTS: 4,  # the third is in tests/installation/test_tutorial.py
}
"""How many command blocks the tests below run from each section."""


@pytest.fixture
def page(tmp_path: Path) -> Iterator[Page]:
    """Three healthy members that have the key `app/a`, and the page's `ETCDCTL_ENDPOINTS`."""
    page = Page("RECOVERY.md", tmp_path)
    try:
        page.environment["ETCDCTL_ENDPOINTS"] = re.findall(r"ENDPOINTS=(\S+)", first_check(page))[0]
        start(page, *NAMES)
        page.run("trioetcd put app/a 1")
        yield page
    finally:
        page.stop_all()


def first_check(page: Page) -> str:
    (command,) = page.blocks("First, check every member")
    return command


def usual_command(page: Page, name: str) -> str:
    return page.blocks("Three members", of="OPERATING.md")[NAMES.index(name)]


def start(page: Page, *names: str) -> None:
    for name in names:
        page.start(usual_command(page, name))
    for name in names:
        page.wait_serving(usual_command(page, name))


def stop(page: Page, *names: str) -> None:
    for name in names:
        page.members[name].terminate()
        assert page.members.pop(name).wait(60) == 0


def refusal(page: Page, name: str) -> str:
    """Start a member that must refuse, and return the message that ends its log."""
    page.start(usual_command(page, name))
    assert page.members[name].wait(60) == 1
    return (page.folder / f"{name}.log").read_text().rpartition("\ntrioetcd: ")[2]


def at(page: Page, name: str, command: str) -> str:
    """Run a client command at one member."""
    (url,) = re.findall(r"--listen-client-urls (\S+)", usual_command(page, name))
    return page.run(f"trioetcd --endpoints {url} --command-timeout 60s {command}")


def assert_recovered(page: Page, keys: dict[str, str]) -> None:
    """All three members are voters of one cluster without errors, and have exactly these keys."""
    for name in NAMES:
        assert at(page, name, "get '' --prefix").split() == [word for pair in sorted(keys.items()) for word in pair]
    voters = re.findall(r", started, (\w+), .*, false$", page.run("trioetcd member list"), re.MULTILINE)
    assert tuple(sorted(voters)) == NAMES
    page.wait_for(lambda: "conflict" not in page.run(first_check(page)), "the end of the conflict")


def replace(page: Page, name: str) -> None:
    """Follow the section on a lost disk, which is written for m3."""
    (url,) = re.findall(r"--listen-peer-urls (\S+)", usual_command(page, name))
    move, command = (re.sub(r"http://\S+", url, one).replace("m3", name) for one in page.blocks(LOST_DISK))
    page.run(move)
    replacing = page.talk(command)
    assert replacing.stdout is not None
    assert any("as a learner" in line for line in replacing.stdout)
    page.start(usual_command(page, name))
    assert "is a voter" in replacing.stdout.read()
    assert replacing.wait() == 0


def force_m1(page: Page) -> None:
    recover, copy, force = page.blocks(NO_QUORUM)[:3]
    advice = page.run(recover)
    assert "1 of 3 voters survive, which is not a majority" in advice
    printed_copy, printed_start, setting = (line.strip() for line in advice.splitlines() if line.startswith("  "))
    assert (printed_copy, setting) == (copy.strip(), "force-new-cluster: true")
    assert "--data-dir m1.trioetcd --force-new-cluster" in printed_start
    page.run(copy)
    page.start(force)
    page.wait_serving(force)


def add_again(page: Page, name: str) -> None:
    """Follow the section on a removed member, which is written for m2."""
    (url,) = re.findall(r"--listen-peer-urls (\S+)", usual_command(page, name))
    add, promote = page.blocks(NO_QUORUM)[3:]
    page.run(f"mv {name}.trioetcd {name}.trioetcd.old")
    added = page.run(re.sub(r"http://\S+", url, add).replace("m2", name))
    (member_id,) = re.findall(r"Member +(\w+) added", added)
    start(page, name)
    page.run(f"ID={member_id}; until {promote.strip()}; do sleep 0.5; done")


def test_every_command_on_the_page_is_in_a_tested_section(tmp_path: Path) -> None:
    page = Page("RECOVERY.md", tmp_path)
    assert {heading: len(page.blocks(heading)) for heading in BLOCKS} == BLOCKS
    assert (REPOSITORY / "docs/RECOVERY.md").read_text().count("```sh") == sum(BLOCKS.values())


def test_a_member_that_is_down_is_restarted_and_one_without_its_disk_is_replaced(page: Page) -> None:
    page.kill("m3")
    at(page, "m1", "put app/b 2")
    status = page.run(f"({first_check(page)}) 2>&1 || true")
    assert "Failed to get the status" in status
    assert status.count(" true ") == 1
    start(page, "m3")
    (health,) = page.blocks("One member is down")
    assert page.run(f"{health.strip()} 2>&1").count("is healthy") == 3

    page.kill("m3")
    shutil.rmtree(page.folder / "m3.trioetcd/member")
    assert "has run before, but there is no write-ahead log" in refusal(page, "m3")
    replace(page, "m3")
    assert_recovered(page, {"app/a": "1", "app/b": "2"})


def test_a_quorum_returns_with_its_members_or_is_forced(page: Page) -> None:
    page.kill("m2", "m3")
    page.wait_for(lambda: "etcdserver: no leader" in page.run(f"({first_check(page)}) || true"), "the error")
    assert at(page, "m1", "get app/a --consistency s --print-value-only") == "1\n"
    start(page, "m2", "m3")
    at(page, "m1", "put app/b 2")

    page.kill(*NAMES)
    force_m1(page)
    assert "This member keeps its data, but does not serve it" in refusal(page, "m2")
    add_again(page, "m2")
    add_again(page, "m3")
    assert_recovered(page, {"app/a": "1", "app/b": "2"})


def test_a_conflict_is_resolved_without_losing_the_dropped_sides_keys(page: Page) -> None:
    at(page, "m1", "get app/a")  # so that both sides have it
    page.kill(*NAMES)
    force_m1(page)
    at(page, "m1", "put forced 1")
    page.kill("m1")
    start(page, "m2", "m3")
    at(page, "m2", "put former 1")
    start(page, "m1")
    page.wait_for(lambda: "history conflict" in page.run(first_check(page)), "the conflict")

    save_dropped, save_kept, compare, merge = page.blocks("Two clusters accept writes")
    page.run(save_dropped)
    page.kill("m1")
    page.run(save_kept)
    stop(page, "m2")
    start(page, "m2")
    replace(page, "m1")
    page.run(compare)
    assert len((page.folder / "missing.jsonl").read_text().splitlines()) == 1
    page.run(merge)
    assert_recovered(page, {"app/a": "1", "forced": "1", "former": "1"})


def test_a_member_whose_data_differs_is_found_and_replaced(page: Page) -> None:
    at(page, "m3", "put app/a intact")
    stop(page, *NAMES)
    with closing(plyvel.DB(str(page.folder / "m3.trioetcd/member/db"))) as database:
        ((key, record),) = (item for item in database if b"intact" in item[1])
        database.put(key, record.replace(b"intact", b"rotten"), sync=True)
    page.environment["TRIOETCD_CORRUPT_CHECK_TIME"] = "2s"
    for name in NAMES:  # `start` would wait for /health, which the alarm fails
        page.start(usual_command(page, name))
    page.wait_for(lambda: "corrupt cluster" in page.run("trioetcd put probe 1 2>&1 || true"), "the alarm")

    find, disarm = page.blocks("The members' data differs")
    assert re.findall(r", started, (\w+),", page.run(find)) == ["m3"]
    page.kill("m3")
    replace(page, "m3")
    page.run(disarm)
    at(page, "m1", "del probe")
    assert_recovered(page, {"app/a": "intact"})


def test_deleted_keys_are_put_back_from_the_history_and_from_a_snapshot(page: Page) -> None:
    history, preview, put_back, overwrite, restore, serve, copy = page.blocks(DELETED)
    page.run("trioetcd put app/b 2; trioetcd compaction 3; trioetcd snapshot save backup.snap")
    page.run("for KEY in a b; do trioetcd del app/$KEY; done; trioetcd put other 3")
    first, last = re.findall(r"(\d+)\t1 key\t", page.run(history))
    assert page.run(f"FIRST={first} LAST={last}\n{preview}") == "2 keys\tdeleted\tapp/\n"
    page.run(f"FIRST={first} LAST={last}\n{put_back}")
    assert_recovered(page, {"app/a": "1", "app/b": "2", "other": "3"})

    page.run("for KEY in a b; do trioetcd put app/$KEY wrong; done")
    first, last = re.findall(r"(\d+)\tPUT\t.*\twrong", page.run(history.replace("--deletions", "")))
    page.run(f"FIRST={first} LAST={last}\n{overwrite}")
    assert_recovered(page, {"app/a": "1", "app/b": "2", "other": "3"})

    page.run("trioetcd del app/ --prefix")
    page.run(restore)
    page.start(serve)
    page.wait_serving(serve)
    page.run(copy)
    assert_recovered(page, {"app/a": "1", "app/b": "2", "other": "3"})


async def test_undoing_a_deletion_frees_a_lock_delivers_a_claimed_item_and_keeps_a_later_write(page: Page) -> None:
    async def hold(block, *, task_status) -> None:
        with suppress(LeaseLost):
            async with block:
                task_status.started()
                await trio.sleep_forever()

    history, _, put_back = page.blocks(DELETED)[:3]
    async with connect(page.environment["ETCDCTL_ENDPOINTS"].split(",")) as client:
        queue = client.queue("app/jobs")
        await queue.put("job")
        async with trio.open_nursery() as holders:
            await holders.start(hold, client.lock("app/lock", ttl=600))
            await holders.start(hold, queue.work(ttl=600))
            await client.delete("app/", prefix=True)
        await client.put("app/a", "later")
        deleted_at = int(re.search(r"(\d+)\t\d+ keys\t", await trio.to_thread.run_sync(page.run, history))[1])
        await trio.to_thread.run_sync(page.run, f"FIRST={deleted_at} LAST={deleted_at}\n{put_back}")
        async with client.lock("app/lock", timeout=30), queue.work(timeout=30) as item:
            assert item == b"job"
        assert (await client.get("app/a")).kvs[0].value == b"later"


def test_a_lost_root_password_is_replaced(page: Page) -> None:
    create, serve, change = page.blocks("The root password is lost")
    page.run("trioetcd user add root:forgotten; trioetcd auth enable")
    page.environment["ETCDCTL_USER"] = "root:misremembered"
    page.run(create)
    stop(page, "m1")
    page.start(serve)
    flags = change[change.index("--endpoints") :].strip()
    page.wait_for(lambda: page.run(f"ETCDCTL_USER= trioetcd get app/a {flags} || true") != "", "m1 to serve")
    assert "Password updated" in page.run(f"{{ {change} }} <<< $'changed\\nchanged'")
    stop(page, "m1")
    start(page, "m1")
    page.environment["ETCDCTL_USER"] = "root:changed"
    assert_recovered(page, {"app/a": "1"})
    assert "authentication failed" in page.run("! ETCDCTL_USER=root:forgotten trioetcd get app/a 2>&1")


def restore_all(page: Page) -> None:
    page.run(page.blocks(SNAPSHOTS)[1])
    start(page, *NAMES)


def test_a_lost_cluster_is_restored_from_the_documented_snapshot(page: Page) -> None:
    save = page.blocks(SNAPSHOTS)[0]
    assert "│ REVISION │" in page.run(save)
    page.run("trioetcd put later 2")
    page.kill(*NAMES)
    restore_all(page)
    assert_recovered(page, {"app/a": "1"})
    assert '"Revision" : 1000000002' in at(page, "m1", "get app/a --write-out fields")
    assert "has been compacted" in page.run("! trioetcd watch app/a --rev 4 2>&1")

    page.run(page.blocks(SNAPSHOTS)[3])
    page.kill(*NAMES)
    page.run("mv former.snap backup.snap")
    restore_all(page)
    assert_recovered(page, {"app/a": "1", "later": "2"})


def test_a_damaged_directory_is_salvaged(page: Page) -> None:
    check, salvage = page.blocks(ALL_LOST)
    for key in ("damaged", "after"):
        at(page, "m1", f"put {key} 2")
    stop(page, *NAMES)
    (segment,) = (page.folder / "m1.trioetcd/member/wal").glob("*.wal")
    with segment.open("r+b") as file:
        file.seek(file.read(1 << 20).index(b"damaged"))
        file.write(b"DAMAGED")
    assert "is damaged" in refusal(page, "m1")
    assert "DAMAGED" in page.run(f"! {check}")
    page.run(salvage)
    restore_all(page)
    assert_recovered(page, {"app/a": "1", "damaged": "2", "after": "2"})
