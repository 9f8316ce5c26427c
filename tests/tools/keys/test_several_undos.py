"""One `undo` destroys nothing that another needs, and commands that run at once put no key back twice."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
import trio
from click.testing import CliRunner

from tests.cli.virtual_commands import open_world
from tests.tools.keys.repairs import (
    FULL,
    NOT_FULL,
    Beside,
    after_first_write,
    after_writes,
    compact_all,
    contents,
    delete,
    named_command,
    put_all,
    run_together,
    slow_down_writes,
    use_small_cluster,
)
from trioetcd.cli import main
from trioetcd.client import Client
from trioetcd.client.blocks import background
from trioetcd.node.compaction import when_full
from trioetcd.node.environment import ProcessMemory
from trioetcd.node.space import memory_quota
from trioetcd.storage.mvcc import usage
from trioetcd.testing.member import MemoryMember
from trioetcd.tools.keys import endangered, turns
from trioetcd.tools.keys.from_history import Undo

QUOTA = 500_000


@pytest.fixture
def small_batches(monkeypatch):
    monkeypatch.setattr("trioetcd.tools.keys.writer.OPS_MAX", 3)


def folder(name, percent):
    """Each key takes 1% of the quota."""
    return {b"%s/%02d" % (name.encode(), number): b"v" * 4960 for number in range(percent)}


async def fill(client, keys):
    for key, value in keys.items():
        await client.put(key, value)


async def lose(client, name, percent, *, is_loop=False):
    """Create a folder and delete it. Return the revisions for `undo`."""
    await fill(client, keys := folder(name, percent))
    if not is_loop:
        return str(await delete(client, f"{name}/"))
    revisions = [(await client.delete(key)).header.revision for key in keys]
    return f"{revisions[0]}..{revisions[-1]}"


async def open_small(world, monkeypatch):
    """The writes of a repair take time, so that compactions happen between them."""
    await use_small_cluster(world, quota_backend_bytes=QUOTA)
    slow_down_writes(monkeypatch, world, 0.3)
    return world.root


def test_the_forecast_has_the_figures_of_the_server():
    assert (endangered.STORAGE_START_PERCENT, endangered.MEMORY_START_PERCENT, endangered.TARGET_PERCENT) == (
        when_full.START_PERCENT,
        memory_quota.NEARLY_FULL_PERCENT,
        when_full.TARGET_PERCENT,
    )
    assert endangered.BINS == usage._BINS_MAX


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("is_loop", [False, True])
@pytest.mark.parametrize("name", ["app/a", "it's\\\n"])
async def test_the_later_of_two_deletions_is_refused_with_the_command_for_both(
    autojump_clock, monkeypatch, is_loop, name
):
    """The second folder is created after the first deletion, so one range would not put it back."""
    async with open_world() as world:
        client = await open_small(world, monkeypatch)
        await lose(client, name, 33, is_loop=is_loop)
        line = f"undo {await lose(client, 'app/b', 33)}"
        preview, result = await world.run(f"{line} --dry-run"), await world.run(line)
        assert (preview.exit_code, result.exit_code, await contents(client)) == (1, 1, {})
        assert (": 33 keys\n" in result.stderr, named_command(preview) == named_command(result)) == (True, True)
        assert [*world.temporary.iterdir()] == []
        await world.succeed(named_command(result))
        assert await contents(client) == folder(name, 33) | folder("app/b", 33)


@pytest.mark.usefixtures("small_batches")
async def test_the_rest_of_the_same_deletion_is_protected_until_it_is_given_up(autojump_clock, monkeypatch):
    async with open_world() as world:
        client = await open_small(world, monkeypatch)
        await fill(client, folder("a", 50) | {b"b/k": b"v"})
        line = f"undo {await delete(client)} --prefix a/"
        assert "'b/': 1 key" in (await world.run(line)).stderr
        await world.succeed(f"{line} --exclude b/ --dry-run")
        await world.succeed(f"{line} --allow-compaction")
        assert await contents(client) == folder("a", 50)


async def loop_around(client, name, action):
    """Create a folder, and delete it key by key, with `action` in between."""
    await fill(client, keys := folder(name, 33))
    for number, key in enumerate(keys):
        await client.delete(key)
        if number == 10:
            await action()


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("name", ["app/a", "app"])
async def test_the_named_command_omits_the_jobs_that_were_finished_during_a_loop(autojump_clock, monkeypatch, name):
    async with open_world() as world:
        client = await open_small(world, monkeypatch)
        await (queue := client.queue("app/jobs")).put(b"finished")
        await loop_around(client, name, queue.get)
        for value in folder("", 33).values():
            await queue.put(value)
        await world.succeed(named_command(await world.run(f"undo {await delete(client, 'app/jobs/')}")))
        assert (await queue.qsize(), (await contents(client)).keys() >= folder(name, 33).keys()) == (33, True)


@pytest.mark.usefixtures("small_batches")
async def test_the_named_command_undoes_no_overwrite_in_the_other_revisions(autojump_clock, monkeypatch):
    async with open_world() as world:
        client = await open_small(world, monkeypatch)
        await put_all(client, {"app/b/password": "old", "app/b/k": "right"})
        await loop_around(client, "app/a", lambda: client.put("app/b/password", "new"))
        await fill(client, folder("app/b/x", 33))
        first = (await client.put("app/b/k", "wrong")).header.revision
        line = f"undo {first}..{await delete(client, 'app/b/x/')} --overwrites --prefix app/b/"
        await world.succeed(named_command(await world.run(line)))
        settings = {b"app/b/password": b"new", b"app/b/k": b"right"}
        assert await contents(client) == folder("app/a", 33) | folder("app/b/x", 33) | settings


@pytest.mark.usefixtures("small_batches")
async def test_a_folder_that_was_used_between_its_deletions_comes_back_completely(autojump_clock, monkeypatch):
    async with open_world() as world:
        client = await open_small(world, monkeypatch)
        await lose(client, "app/data/a", 16, is_loop=True)
        await lose(client, "app/data/b", 16)
        await client.put("app/data/temporary", "")
        await client.delete("app/data/temporary")
        await world.succeed(named_command(await world.run(f"undo {await lose(client, 'app/c', 34)}")))
        assert await contents(client) == folder("app/c", 34) | folder("app/data/a", 16) | folder("app/data/b", 16)


@pytest.mark.usefixtures("small_batches")
async def test_a_command_with_the_only_copy_is_not_refused(autojump_clock, monkeypatch):
    async def compact_first(forecast, *arguments, losses=endangered.Forecast.losses):
        await client.compact(int(revision) + 1)
        return await losses(forecast, *arguments)

    async with open_world() as world:
        client = await open_small(world, monkeypatch)
        revision = await lose(client, "app/b", 10)
        await lose(client, "app/a", 40)
        await fill(client, folder("c", 35))
        monkeypatch.setattr(endangered.Forecast, "losses", compact_first)
        await world.succeed(f"undo {revision}")
        assert await contents(client) == folder("app/b", 10) | folder("c", 35)


@pytest.mark.parametrize("words", ["3,5 --overwrites", "3 --also 5", "3 --also x:app/"])
def test_an_unclear_list_of_mistakes_is_refused(words):
    assert CliRunner().invoke(main, ["undo", *words.split(), "--endpoints=127.0.0.1:1"]).exit_code == 128


async def test_a_repair_that_fills_the_memory_quota_is_refused(autojump_clock, monkeypatch):
    def environment(member, original=MemoryMember._environment):
        return replace(original(member), read_memory=lambda: ProcessMemory(2 * 170_000, None))

    monkeypatch.setattr(memory_quota, "SPARE_BYTES", 0)
    monkeypatch.setattr(MemoryMember, "_environment", environment)
    async with open_world() as world:
        slow_down_writes(monkeypatch, world, 2)
        keys = {b"%s/%03d" % (name, number): b"" for name in (b"a", b"b") for number in range(300)}
        await put_all(world.root, keys)
        await delete(world.root, "a/")
        result = await world.run(f"undo {await delete(world.root, 'b/')}")
        assert (result.exit_code, "'a/': 300 keys" in result.stderr, await contents(world.root)) == (1, True, {})
        await world.succeed(named_command(result))
        assert await contents(world.root) == keys


async def test_a_user_with_one_folder_is_warned_of_the_deletions_in_it(autojump_clock, monkeypatch):
    async with open_world() as world:
        await open_small(world, monkeypatch)
        await lose(world.root, "app/a", 33)
        line = f"undo {await lose(world.root, 'app/b', 33)} --prefix app/b/"
        for setup in ("role add r", "role grant-permission r readwrite app/ --prefix", "user add u:p"):
            await world.succeed(setup)
        for setup in ("user grant-role u r", "user add root:p", "user grant-role root root", "auth enable"):
            await world.succeed(setup)
        assert "'app/a/': 33 keys" in (await world.run(f"{line} --user u:p")).stderr


async def there_is_space(client):
    await lose(client, "a", 25)
    return await lose(client, "b", 25)


async def the_earlier_mistake_goes_first(client):
    revision = await lose(client, "b", 33)
    await lose(client, "a", 33)
    return revision


async def older_overwrites_make_the_space(client):
    for _ in range(40):
        await client.put("pulse", b"v" * 4960)
    await lose(client, "a", 10)
    return await lose(client, "b", 25)


async def the_others_were_finished_jobs(client):
    queue = client.queue("jobs")
    for value in folder("", 33).values():
        await queue.put(value)
    for _ in range(33):
        await queue.get()
    return await lose(client, "b", 33)


async def the_others_came_and_went(client):
    for key, value in folder("sessions", 33).items():
        await client.put(key, value)
        await client.delete(key)
    return await lose(client, "b", 33)


async def the_others_expired(client):
    lease = await client.lease_grant(600)
    for key, value in folder("a", 33).items():
        await client.put(key, value, lease=lease)
    await client.lease_revoke(lease)
    return await lose(client, "b", 33)


async def the_others_were_written_again(client):
    await lose(client, "a", 22)
    await fill(client, folder("a", 22))
    return await lose(client, "b", 26)


async def a_compaction_is_due_anyway(client):
    await lose(client, "a", 40)
    await fill(client, folder("c", 50))
    return await lose(client, "b", 1)


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize(
    "story",
    [
        there_is_space,
        the_earlier_mistake_goes_first,
        older_overwrites_make_the_space,
        the_others_were_finished_jobs,
        the_others_came_and_went,
        the_others_expired,
        the_others_were_written_again,
        a_compaction_is_due_anyway,
    ],
)
async def test_an_ordinary_repair_is_not_refused(autojump_clock, monkeypatch, story):
    async with open_world() as world:
        result = await world.run(f"undo {await story(await open_small(world, monkeypatch))}")
        assert (result.exit_code, "compact" in result.stderr) == (0, "database is full" in result.stderr)
        if story in (there_is_space, the_earlier_mistake_goes_first, older_overwrites_make_the_space):
            listed = await world.succeed("history a/ --prefix --deletions")
            await world.succeed(f"undo {listed.split()[0]}")


async def test_each_key_comes_from_the_latest_of_several_mistakes(autojump_clock):
    async with open_world() as world:
        client = world.root
        await put_all(client, dict.fromkeys(("both", "first", "finished"), "1"))
        first = await delete(client)
        await put_all(client, dict.fromkeys(("both", "finished"), "2"))
        await delete(client)
        await put_all(client, dict.fromkeys(("both", "second"), "3"))
        await world.succeed(f"undo {await delete(client)},{first}")
        assert await contents(client) == {b"both": b"3", b"first": b"1", b"second": b"3"}


JOBS = {b"jobs/%02d" % number: b"v" for number in range(30)}


async def work(client, runs, prefix="jobs/", seconds=0.05):
    """Finish each job as soon as it exists."""
    while True:
        for pair in (await client.get(prefix, prefix=True, keys_only=True)).kvs:
            runs[pair.key] += (await client.delete(pair.key)).deleted
        await trio.sleep(seconds)


async def lose_jobs(world):
    await put_all(world.root, JOBS)
    return f"undo {await delete(world.root)} --endpoints {world.endpoints(0)} --user {':'.join(world.etcd.credentials)}"


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("setting", ["root", "one folder", "full"])
async def test_two_commands_at_once_run_no_job_twice(autojump_clock, monkeypatch, setting):
    async def free_space():
        await trio.sleep(3)
        await world.root.call(NOT_FULL)

    async with open_world() as world, background() as nursery:
        if setting == "one folder":
            for setup in ("role add r", "role grant-permission r readwrite jobs/ --prefix", "user add u:p"):
                await world.succeed(setup)
            await world.succeed("user grant-role u r")
            world.etcd.credentials = ("u", "p")
        line, runs = await lose_jobs(world), Counter()
        if setting == "full":
            await world.root.call(FULL)
            nursery.start_soon(free_space)
        slow_down_writes(monkeypatch, world, 0.2)
        nursery.start_soon(work, world.root, runs)
        await run_together(f"{line} --prefix jobs/", f"{line} --prefix jobs/0 --prefix jobs/2", delays=[0, 0.1])
        await trio.sleep(1)
        assert (runs, (await world.root.leases()).leases) == (dict.fromkeys(JOBS, 1), [])


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("is_early", [False, True])
async def test_a_key_that_was_seen_to_exist_stays_deleted(autojump_clock, monkeypatch, is_early):
    """It is deleted between the last search and its write."""

    async def act(_response):
        if (count := len(writes)) == 0 and not is_early:
            await world.root.put("jobs/29", "again")
            await trio.sleep(2)
        if count == 1:
            await world.root.delete("jobs/29")
        writes.append(count)

    async with open_world() as world:
        line, writes = await lose_jobs(world), []
        if is_early:
            await world.root.put("jobs/29", "again")
        after_writes(monkeypatch, world, act)
        await world.succeed(line)
        assert [*await contents(world.root)] == [*JOBS][:-1]


@pytest.mark.usefixtures("small_batches")
async def test_a_command_that_was_overtaken_before_its_turn_runs_no_job_twice(autojump_clock, monkeypatch):
    async def start_slowly(plan, file, start=Undo.start, **options):
        await start(plan, file, **options)
        await trio.sleep(delays.pop())

    async with open_world() as world, background() as nursery:
        line, runs, delays = await lose_jobs(world), Counter(), [0, 0.5]
        monkeypatch.setattr(Undo, "start", start_slowly)
        nursery.start_soon(work, world.root, runs)
        await run_together(line, line, delays=[0, 0.1])
        await trio.sleep(1)
        assert runs == dict.fromkeys(JOBS, 1)


async def test_a_killed_command_delays_the_next_until_its_lease_expires(autojump_clock):
    async with open_world() as world:
        line = await lose_jobs(world)
        await world.root.lease_grant(turns.TTL_SECONDS, lease_id=turns.LEASE_ID)
        result = await world.run(line)
        assert (result.exit_code, result.stderr.count("waiting for another undo")) == (0, 1)
        assert await contents(world.root) == JOBS


@pytest.mark.usefixtures("small_batches")
async def test_a_command_that_has_lost_its_turn_waits_for_another(autojump_clock, monkeypatch):
    async def stall(_client, _lease):
        await trio.sleep_forever()

    async with open_world() as world, background() as nursery:
        line, runs = await lose_jobs(world), Counter()
        monkeypatch.setattr(Client, "lease_keep_alive", stall)
        after_first_write(monkeypatch, world, trio.sleep_forever)
        nursery.start_soon(work, world.root, runs, "jobs/", 0.5)
        assert await run_together(line, f"{line} --prefix jobs/", delays=[0, 1]) in ([0, 1], [1, 0], [0, 0])
        await trio.sleep(1)
        assert runs == dict.fromkeys(JOBS, 1)


async def test_a_command_that_could_not_follow_another_writes_only_if_repeated(autojump_clock, monkeypatch, capsys):
    async def miss_a_job(plan, search=Undo.search, **options):
        if not options:
            monkeypatch.setattr(Undo, "search", search)
            await world.root.put("jobs/00", "v")
            await world.root.delete("jobs/00")
            await compact_all(world.root)
            await world.root.lease_revoke(turns.LEASE_ID)
        await search(plan, **options)

    async with open_world() as world:
        line = await lose_jobs(world)
        await world.root.lease_grant(turns.TTL_SECONDS, lease_id=turns.LEASE_ID)
        monkeypatch.setattr(Undo, "search", miss_a_job)
        await (job := Beside(line)).run()
        assert (job.result, await contents(world.root)) == (1, {})
        assert capsys.readouterr().err.endswith("repeat this command\n")
        await world.succeed(line)
        assert await contents(world.root) == JOBS


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.always
async def test_several_commands_on_a_store_that_fills_match_the_model(autojump_clock, monkeypatch, seed):
    """In any order and at once, every lost key comes back once, if the user follows each refusal."""
    random, names, runs = Random(seed), ["a", "b", "jobs"], Counter()
    random.shuffle(names)
    percents = dict(zip(names, (random.randint(18, 28) for _ in names), strict=True))
    async with open_world() as world, background() as nursery:
        client, pending = await open_small(world, monkeypatch), []
        for name, percent in percents.items():
            revisions = await lose(client, name, percent, is_loop=random.random() < 0.3)
            line = f"undo {revisions} --prefix {name}/ --endpoints {world.endpoints(0)}"
            pending += [line, f"{line} --exclude other/"][: random.randint(1, 2)]  # each has its own file
        random.shuffle(pending)
        nursery.start_soon(work, client, runs, "jobs/", 0.2)
        while pending:
            lines = [pending.pop() for _ in range(random.randint(1, len(pending)))]
            codes = await run_together(*lines, delays=[random.choice([0, 0.1, 2]) for _ in lines])
            for line in (line for line, code in zip(lines, codes, strict=True) if code):
                if "--allow-compaction" in (result := await world.run(line)).stderr:
                    assert "--allow-compaction" not in (await world.run(named_command(result))).stderr
        await trio.sleep(1)
        assert [*await contents(client)] == [*folder("a", percents["a"]), *folder("b", percents["b"])]
        assert runs == dict.fromkeys(folder("jobs", percents["jobs"]), 1)
