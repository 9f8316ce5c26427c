"""Every undocumented part of a library that trioetcd uses. pyproject.toml has an upper bound for each library,
except pyOpenSSL and cryptography, and except Trio and freezegun, whose private names are optional.

If one of these tests fails after an upgrade, adapt the module that it names before raising the bound.
"""

import ast
import asyncio
import json
import logging
import re
import sys
import threading
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import click
import freezegun.api
import hpack
import pytest
import time_machine
import trio
from cryptography.hazmat.bindings.openssl.binding import Binding
from OpenSSL import SSL

import trioetcd
from trioetcd.node.diagnostics import task_tree
from trioetcd.testing.simulation import simulate

SOURCE = Path(trioetcd.__file__).parent


def test_trio_counts_how_often_a_task_was_scheduled() -> None:
    """Used by `node/diagnostics/task_tree.py`."""

    async def count() -> int:
        task = trio.lowlevel.current_task()
        before = task._schedule_points
        await trio.lowlevel.checkpoint()
        return task._schedule_points - before

    assert trio.run(count) == 1


def test_trio_scheduling_order_is_reproducible_from_a_seed() -> None:
    """Used by `testing/simulation.py`, through `_r` and `_ALLOW_DETERMINISTIC_SCHEDULING` in `trio._core._run`."""

    async def task_order() -> list[int]:
        order = []

        async def record(number: int) -> None:
            order.append(number)

        async with trio.open_nursery() as nursery:
            for number in range(20):
                nursery.start_soon(record, number)
        return order

    first, again, other = (simulate(task_order, seed=seed) for seed in (1, 1, 2))
    assert first == again != other
    assert sorted(first) not in (first, first[::-1]), (
        "expected Trio to shuffle the tasks using the seed, but they ran in spawn order or its reverse"
    )


@pytest.mark.parametrize(("counter", "expected"), [("_schedule_points", 12), ("_renamed_by_trio", 0)])
async def test_the_task_tree_only_loses_its_waiting_times_without_the_counter(
    autojump_clock, nursery, monkeypatch, counter, expected
) -> None:
    monkeypatch.setattr(task_tree, "_STEP_COUNTER", counter)
    nursery.start_soon(trio.sleep_forever, name="sleeper")
    await trio.testing.wait_all_tasks_blocked()
    await nursery.start((times := task_tree.TaskTimes()).run)
    await trio.sleep(12)
    assert [line.waits_seconds for line in task_tree.task_lines(times) if line.name == "sleeper"] == [expected]


@pytest.mark.parametrize(
    "module", [None, SimpleNamespace(_r=None), SimpleNamespace(_ALLOW_DETERMINISTIC_SCHEDULING=False)]
)
def test_a_simulation_runs_with_a_warning_if_the_scheduler_cannot_be_seeded(monkeypatch, module) -> None:
    async def sleep() -> float:
        await trio.sleep(60)
        return trio.current_time()

    monkeypatch.setitem(sys.modules, "trio._core._run", module)
    with pytest.warns(RuntimeWarning, match="cannot seed the scheduler of Trio"):
        assert simulate(sleep) == 60


def test_trios_mock_clock_keeps_the_real_one_in_an_attribute() -> None:
    """Used by `testing/simulation.py`. Without it, each test on virtual time searches the heap."""
    assert trio.testing.MockClock()._real_clock is time.perf_counter


def test_gather_looks_up_the_class_of_its_future_for_each_call(monkeypatch) -> None:
    """Used by `testing/aio/program.py`."""

    async def gather() -> type:
        await (future := asyncio.gather(asyncio.sleep(0)))
        return type(future)

    monkeypatch.setattr(asyncio.tasks, "_GatheringFuture", own := type("Own", (asyncio.tasks._GatheringFuture,), {}))
    assert asyncio.run(gather()) is own


def test_a_cancelled_shield_reports_errors_only_through_a_replaceable_function(monkeypatch) -> None:
    """Used by `testing/aio/program.py`."""

    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: reports.append(context))
        asyncio.shield(inner := loop.create_future()).cancel()
        await asyncio.sleep(0)
        inner.set_exception(KeyError())
        await asyncio.sleep(0)
        assert isinstance(inner.exception(), KeyError)

    reports: list[object] = []
    monkeypatch.setattr(asyncio.tasks, "_log_on_exception", lambda _: None, raising=False)
    asyncio.run(main())
    assert not reports


def test_logging_passes_each_filtered_record_to_call_handlers(monkeypatch) -> None:
    """Used by `testing/recent_logs.py`."""
    messages = []
    monkeypatch.setattr(logging.Logger, "callHandlers", lambda _, record: messages.append(record.msg))
    logging.getLogger("program").error("seen")
    assert messages == ["seen"]


def test_logging_exposes_its_lock() -> None:
    """Used by `client/log.py`. Without it, closing a client waits longer for a handler that the caller blocks."""
    assert isinstance(logging._lock, type(threading.RLock()))


def test_asyncio_fires_a_timer_early_by_its_clock_resolution() -> None:
    """Used by `testing/aio/loop.py`. Without it, virtual timers are only less exact."""
    fired = []
    with closing(asyncio.SelectorEventLoop()) as loop:
        loop._clock_resolution = 7200
        loop.call_later(3600, fired.append, "early")
        loop.run_until_complete(asyncio.sleep(0))
    assert fired == ["early"]


def test_an_asyncio_tasks_finalizer_reports_its_unretrieved_error_once() -> None:
    """Used by `testing/aio/program.py`."""

    async def crash() -> None:
        raise KeyError

    errors = []
    with closing(asyncio.SelectorEventLoop()) as loop:
        loop.set_exception_handler(lambda _, context: errors.append(type(context["exception"])))
        loop.run_until_complete(asyncio.wait([task := loop.create_task(crash())]))
        task.__del__()
        task.__del__()
    assert errors == [KeyError]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_json_detects_the_encoding_of_any_text(encoding) -> None:
    """Used by `util/text_encoding.py`."""
    content = "name: Zürich".encode(encoding)
    assert content.decode(json.detect_encoding(content[:4])) == "name: Zürich"


def test_an_executor_exposes_its_number_of_workers() -> None:
    """Used by `testing/aio/threads.py`. Without it, the results of a single worker could overtake each other."""
    with ThreadPoolExecutor(1) as pool:
        assert pool._max_workers == 1


def test_time_machine_asks_its_traveller_for_each_reading() -> None:
    """Used by `testing/clocks.py`."""
    with time_machine.travel(0) as traveller:
        traveller.time_ns = iter([5_000_000_000, 6_000_000_000]).__next__
        readings = time.time(), datetime.now(UTC).timestamp()
    assert readings == (5, 6)


def test_freezegun_recognizes_clocks_by_their_ids_and_caches_where_it_found_them() -> None:
    """Used by `testing/clocks.py`. Without them, it only misses clocks that were imported by name."""
    assert id(time.monotonic) in freezegun.api._real_time_object_ids
    assert isinstance(freezegun.api._GLOBAL_MODULES_CACHE, dict)


def test_hpack_exposes_its_huffman_codec() -> None:
    """Used by `net/http2/decoder.py` and `net/http2/headers.py`. The example is from RFC 7541, C.4.2."""
    codes = hpack.huffman_constants
    encoded = hpack.huffman.HuffmanEncoder(codes.REQUEST_CODES, codes.REQUEST_CODES_LENGTH).encode(b"no-cache")
    assert encoded.hex() == "a8eb10649cbf"
    assert hpack.huffman_table.decode_huffman(encoded) == b"no-cache"


def test_hpack_exposes_its_static_table() -> None:
    """Used by `net/http2/decoder.py`. The table is in RFC 7541, appendix A."""
    table = hpack.table.HeaderTable.STATIC_TABLE
    assert (len(table), table[1]) == (61, (b":method", b"GET"))


def test_pyopenssl_connections_expose_their_openssl_objects() -> None:
    """Used by `net/tls/openssl.py`."""
    ffi, lib = Binding().ffi, Binding().lib
    connection = SSL.Connection(SSL.Context(SSL.TLS_CLIENT_METHOD))
    connection.set_connect_state()
    buffer = ffi.new("char[]", 1)
    result = lib.SSL_read(connection._ssl, buffer, 1)  # starts the handshake
    with pytest.raises(SSL.WantReadError):
        connection._raise_ssl_error(connection._ssl, result)
    assert lib.BIO_read(connection._from_ssl, buffer, 1) == 1
    assert buffer[0] == b"\x16", "expected OpenSSL's output to start with a TLS handshake record (0x16)"
    assert lib.BIO_write(connection._into_ssl, b"\x16", 1) == 1


@pytest.mark.parametrize("library", ["cryptography", "pyOpenSSL", "trio"])
def test_no_upper_bound_keeps_applications_from_upgrading(library) -> None:
    """OpenSSL's fixes come with `cryptography`, which needs a new pyOpenSSL. Applications choose their Trio."""
    dependencies = tomllib.loads((SOURCE.parent / "pyproject.toml").read_text())["project"]["dependencies"]
    assert ["<" in one for one in dependencies if one.startswith(f"{library}>")] == [False]


def test_cryptography_binds_the_openssl_functions_that_we_call() -> None:
    """Used by `net/tls/openssl.py`."""
    names = set(re.findall(r"\b_lib\.(\w+)", (SOURCE / "net/tls/openssl.py").read_text()))
    assert names
    assert {name for name in names if not hasattr(Binding().lib, name)} == set()


def test_click_reads_options_from_the_click_params_attribute_of_a_callback() -> None:
    """Used by `cli/ctl/command.py`."""

    def callback() -> None: ...

    first, second = click.Option(["--first"]), click.Option(["--second"])
    callback.__click_params__ = [second, first]
    assert click.command()(callback).params == [first, second]


def test_only_allowlisted_modules_import_library_internals() -> None:
    internal = re.compile(r"hpack\.|cryptography\.hazmat\.bindings|(?!trioetcd\b)\w+(\.\w+)*\._")
    importers = {
        path.relative_to(SOURCE).as_posix()
        for path in SOURCE.rglob("*.py")
        if any(map(internal.match, re.findall(r"\bfrom +\.*(\S+) +import\b", path.read_text())))  # parsing is slow
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom) and internal.match(node.module or "")
    }
    assert importers == {"net/http2/decoder.py", "net/http2/headers.py", "net/tls/openssl.py"}
