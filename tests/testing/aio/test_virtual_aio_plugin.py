"""The virtual fixtures in a user's project: beside other plugins, with the wrong library, and across processes."""

import re
import subprocess

import pytest

from tests.harness.releases import RELEASES
from tests.harness.servers import REPOSITORY
from tests.harness.tiers import Unavailable
from tests.testing.projects import OURS, reports, run_pytest

pytestmark = pytest.mark.process

BESIDE = """
import asyncio
import pytest, sniffio, trio
{imports}

pytestmark = pytest.mark.etcd(size=1)

@pytest.fixture
def anyio_backend():
    return "asyncio"

{fixture}
async def value():
    yield 7

{mark}
async def test_theirs_before(value):
    assert sniffio.current_async_library() == "{library}"

{mark}
@pytest.mark.etcd_seeds(2)
async def test_asyncio(virtual_etcd_aio, {value}):
    async with virtual_etcd_aio.connect() as client:
        await client.put("k", "v")
    assert asyncio.get_running_loop().time() == trio.lowlevel.current_clock().current_time()
    assert {check}

async def test_unmarked(virtual_etcd_aio):
    await asyncio.sleep(await virtual_etcd_aio.leader())

class TestInClass:
    {mark}
    async def test_method(self, virtual_etcd_aio):
        await asyncio.sleep(await virtual_etcd_aio.leader())

{mark}
async def test_trio(virtual_etcd):
    await trio.sleep(await virtual_etcd.leader())

{mark}
async def test_theirs_after(value):
    assert sniffio.current_async_library() == "{library}"

{mark}
async def test_fails(virtual_etcd_aio):
    await asyncio.sleep(1)
    raise KeyError("the body ran")
"""
PLUGINS = {
    "asyncio": ("pytest_asyncio.plugin", "import pytest_asyncio", "@pytest_asyncio.fixture", "asyncio_mode={mode}"),
    "anyio": ("anyio.pytest_plugin", "", "@pytest.fixture", "anyio_mode={mode}"),
    "trio": ("pytest_trio.plugin", "", "@pytest.fixture", "trio_mode={is_auto}"),
}


@pytest.mark.parametrize("order", [1, -1], ids=["first", "last"])
@pytest.mark.parametrize("mode", ["strict", "auto"])
@pytest.mark.parametrize("plugin", PLUGINS)
def test_the_fixtures_work_beside_another_async_plugin(plugin, mode, order, tmp_path):
    module, imports, fixture, option = PLUGINS[plugin]
    # pytest-trio only runs an async fixture inside its own test.
    value, check = ("", "True") if plugin == "trio" else ("value", "value == 7")
    if (plugin, mode) == ("anyio", "auto"):
        value += ", anyio_backend"
    mark = f"@pytest.mark.{plugin}" if mode == "strict" else ""
    library = "trio" if plugin == "trio" else "asyncio"
    project = BESIDE.format(imports=imports, fixture=fixture, mark=mark, library=library, value=value, check=check)
    (tmp_path / "test_app.py").write_text(project)
    options = ["-o", option.format(mode=mode, is_auto=mode == "auto")]
    if plugin == "asyncio":
        options += ["-o", "asyncio_default_fixture_loop_scope=function"]
    output = run_pytest(tmp_path, *[f"-p{module}", OURS][::order], *options, "-Werror")
    assert " 1 failed, 7 passed in " in output, output
    assert "KeyError: 'the body ran'" in output


MISUSED = """
import asyncio
import pytest, trio
from trioetcd.client import aio, connect

pytestmark = pytest.mark.etcd(size=1)

async def test_asyncio_sleep({trio}):
    await asyncio.sleep(1)

async def test_asyncio_yield({trio}):
    await asyncio.sleep(0)

async def test_asyncio_group({trio}):
    async with asyncio.TaskGroup():
        pass

async def test_asyncio_client({trio}):
    async with aio.connect({trio}.endpoints, **{trio}.client_options):
        pass

async def test_trio_sleep({aio}):
    await trio.sleep(1)

async def test_trio_yield({aio}):
    await trio.lowlevel.cancel_shielded_checkpoint()

async def test_trio_nursery({aio}):
    async with trio.open_nursery():
        pass

async def test_trio_client({aio}):
    async with connect({aio}.endpoints, **{aio}.client_options):
        pass
"""


def test_the_wrong_library_names_the_right_fixture(tmp_path):
    (tmp_path / "test_wrong.py").write_text(MISUSED.format(trio="virtual_etcd", aio="virtual_etcd_aio"))
    (tmp_path / "test_right.py").write_text(MISUSED.format(trio="virtual_etcd_aio", aio="virtual_etcd"))
    output = run_pytest(tmp_path, OURS, "-rp")
    assert (output.count("PASSED test_right"), len(reports(output))) == (8, 8), output
    for name, report in reports(output).items():
        assert ("For asyncio, use virtual_etcd_aio." if "asyncio" in name else "For Trio, use virtual_etcd.") in report


FAILING = """
import asyncio, signal
from contextlib import asynccontextmanager
import anyio, pytest, pytest_asyncio
from trioetcd.client import aio

pytestmark = pytest.mark.etcd(size=1)

async def test_seeded(virtual_etcd_aio):
    await virtual_etcd_aio.cut_connections()
    assert False

@pytest.mark.etcd(virtual_timeout=3)
async def test_hangs(virtual_etcd_aio):
    asyncio.get_running_loop().call_soon({}.pop, "cause")
    await asyncio.Event().wait()

@pytest.mark.timeout(600, method="signal")
async def test_real_timeout(virtual_etcd_aio):
    async def expire():
        signal.raise_signal(signal.SIGALRM)
    await virtual_etcd_aio.in_trio(expire)

async def test_from_thread(virtual_etcd_aio):
    await anyio.to_thread.run_sync(anyio.from_thread.run, asyncio.sleep, 1)

async def test_cluster(virtual_etcd_aio):
    await virtual_etcd_aio.cluster.wait_converged()
    await virtual_etcd_aio.cluster.add_member()

async def test_both(virtual_etcd, virtual_etcd_aio):
    pass

def test_sync(virtual_etcd_aio):
    pass

@pytest_asyncio.fixture
async def simulated(virtual_etcd_aio):
    async with virtual_etcd_aio.connect() as client:
        yield client

@pytest.mark.asyncio
async def test_simulated_fixture(virtual_etcd_aio, simulated):
    pass

@pytest_asyncio.fixture
async def real(etcd):
    async with aio.connect(etcd.endpoints) as client:
        yield client

@pytest.mark.asyncio
async def test_real_fixture(real, virtual_etcd_aio):
    await real.get("k")

@pytest.fixture
def chosen(request):
    return request.getfixturevalue("virtual_etcd_aio")

async def test_dynamic(chosen):
    pass

@pytest.fixture
def opener(virtual_etcd_aio):
    @asynccontextmanager
    async def open_client():
        async with virtual_etcd_aio.connect() as client:
            yield client
    return open_client()

async def test_the_advice_for_fixtures(opener):
    async with opener as client:
        await client.get("k")

async def test_skips(virtual_etcd_aio):
    pytest.skip()
"""
EXPLANATIONS = {
    "test_seeded": r"etcd faults.*cut_connections.*pytest test_app.py::test_seeded --etcd-seed=5",
    "test_hangs": r"after 3 virtual seconds; see @pytest.mark.etcd\(virtual_timeout=...\).*Event.*had failed",
    "test_real_timeout": r"Failed: Timeout",
    "test_from_thread": r"anyio.from_thread cannot reach the event loop",
    "test_cluster": r"pass it to `in_trio`",
    "test_both": r"use virtual_etcd or virtual_etcd_aio",
    "test_sync": r"virtual_etcd_aio must be an argument of an `async def` test",
    "test_simulated_fixture": r"runs only during its test; .* return an async context manager",
    "test_real_fixture": r"opened on another event loop; open it in the test itself",
    "test_dynamic": r"virtual_etcd_aio must be an argument of an `async def` test",
}


def test_each_failure_is_explained_and_leaves_later_tests_working(tmp_path):
    (tmp_path / "test_app.py").write_text(FAILING)
    output = run_pytest(tmp_path, OURS, "-ppytest_asyncio.plugin", "-ppytest_timeout", "--etcd-seed=5")
    assert " 1 passed, 1 skipped" in output, output
    assert reports(output).keys() == EXPLANATIONS.keys()
    for name, report in reports(output).items():
        assert re.search(EXPLANATIONS[name], report, re.DOTALL), report
    assert "TrioInternalError" not in output
    assert "ready to serve client requests" not in reports(output)["test_seeded"]


TRACED = """
import sys
sys.modules.update(plyvel=None, plyvel_next=None)  # a simulation needs no LevelDB

import asyncio, os, random
from contextlib import suppress
from pathlib import Path
import pytest
from trioetcd.client import EtcdError

@pytest.mark.etcd_seeds(int(os.environ["SEEDS"]))
async def test_trace(virtual_etcd_aio, etcd_seed):
    etcd, trace = virtual_etcd_aio, []

    def note(*facts):
        trace.append(repr((asyncio.get_running_loop().time(), *facts)))

    async def work(name):
        async with etcd.connect() as client:
            try:
                while True:
                    try:
                        async with client.lock("job", ttl=3) as lock:
                            await asyncio.to_thread(random.random)
                            await client.queue("jobs").put(name)
                            note(name, lock.key, await client.queue("jobs").get())
                    except EtcdError as error:
                        note(name, error)
                    await asyncio.sleep(random.random())
            finally:
                note(name, "ended")

    async def follow():
        async with etcd.connect() as client:
            while True:
                with suppress(EtcdError):
                    async with client.watch("", prefix=True) as watch:
                        async for event in watch:
                            note(event.key, event.kv.mod_revision)
                await asyncio.sleep(0.1)

    with suppress(TimeoutError):
        async with asyncio.timeout(15), asyncio.TaskGroup() as group:
            for job in (work("a"), work("b"), work("c"), follow()):
                group.create_task(job)
            async with etcd.random_faults(outage=3):
                await asyncio.sleep(12)
    await etcd.advance(600)
    Path(f"{os.environ['PYTHONHASHSEED']}-{etcd_seed}.trace").write_text("\\n".join([*trace, etcd.logs()]))
"""


@pytest.mark.parametrize("seeds", [1, 3])
def test_a_seed_gives_the_same_trace_with_any_hash_seed_and_after_any_other_tests(seeds, tmp_path):
    (tmp_path / "test_app.py").write_text(TRACED)
    last = seeds - 1
    for hash_seed, arguments in (("1", []), ("2", [f"--etcd-seed={last}"])):
        output = run_pytest(tmp_path, OURS, *arguments, PYTHONHASHSEED=hash_seed, SEEDS=str(seeds))
        assert re.search(r"=+ \d passed in ", output), output
    traces = [(tmp_path / f"1-{seed}.trace").read_text() for seed in range(seeds)]
    assert len(set(traces)) == seeds
    assert traces[last].count("b'job/") > 10
    assert (tmp_path / f"2-{last}.trace").read_text() == traces[last]


@pytest.mark.parametrize(("release", "passed"), [("1.5.0", 14), ("1.6.0", 34)])
def test_the_tests_in_an_earlier_manual_pass_unchanged(release, passed, tmp_path):
    pages = [f"{RELEASES[release]}:{page}" for page in ("README.md", "docs/PYTEST.md")]
    try:
        text = subprocess.run(["git", "show", *pages], cwd=REPOSITORY, check=True, capture_output=True).stdout.decode()
    except (OSError, subprocess.CalledProcessError) as error:
        raise Unavailable(f"{release} is not in the git history of this checkout") from error
    for number, code in enumerate(re.findall(r"^```python testing\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)):
        (tmp_path / f"test_{number}.py").write_text(code)
    story = re.findall(r"^```python story\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)  # a program, and its fix
    (tmp_path / "test_story.py").write_text("\n\n".join(story))
    output = run_pytest(tmp_path, OURS)
    assert re.search(rf"=+ {passed} passed(, \d+ warnings?)? in ", output), output
