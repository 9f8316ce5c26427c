"""The client's thread never waits for a lock of `logging`, and its records still reach the handlers."""

import asyncio
import logging
import os
import subprocess
import sys
import threading
from contextlib import contextmanager
from pathlib import Path

import freezegun
import pytest

from tests.client.flavors import FLAVORS, PATIENCE_SECONDS, for_each_client
from trioetcd.client import aio, log
from trioetcd.embed.blocking import embed
from trioetcd.testing.aio_virtual import AioVirtualEtcd
from trioetcd.testing.server import MemoryServer

ROOT = Path(__file__).parents[3]


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


class Calling(logging.Handler):
    def __init__(self, function):
        super().__init__()
        self.emit = function


@contextmanager
def handling(function, name="trioetcd"):
    """Pass every record of a logger to `function`."""
    logger, handler = logging.getLogger(name), Calling(function)
    level = logger.level
    logger.setLevel(logging.DEBUG)
    logger.addHandler(handler)
    try:
        yield handler
        log.flush()
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)


@contextmanager
def configuring():
    """Hold the module's lock, as `dictConfig` does, with the caches of `isEnabledFor` empty."""
    with logging._lock:
        logging.getLogger().setLevel(logging.getLogger().level)
        yield


async def log_invalid(client, count):
    """Make the client's thread log a warning for each of `count` keys."""
    for number in range(count):
        await client.put(f"k/{number}", "no number")
    async with client.mirror("k/", prefix=True, value_type=int):
        pass


def log_invalid_blocking(client, count):
    for number in range(count):
        client.put(f"k/{number}", "no number")
    with client.mirror("k/", prefix=True, value_type=int):
        pass


def run(program, etcd, *arguments, cwd=None):
    variables = os.environ | {"ETCDCTL_ENDPOINTS": etcd.endpoints[0], "PYTHONPATH": str(ROOT)}
    command = [sys.executable, *(["-c", program] if program else []), *arguments]
    done = subprocess.run(command, env=variables, cwd=cwd, capture_output=True, text=True, timeout=90, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


@pytest.mark.parametrize("transport", ["grpc", "json"])
@pytest.mark.parametrize("held", ["module", "handler"])
@for_each_client
async def test_calls_and_close_return_while_the_caller_holds_a_lock_of_logging(flavor, etcd, held, transport):
    records = []
    with handling(records.append, name="") as handler, configuring() if held == "module" else handler.lock:
        async with flavor.connect(etcd.endpoints, transport=transport) as client:
            await log_invalid(client, 2)
    assert [(one.name, one.levelname, one.module) for one in records if one.name != "asyncio"] == [
        ("trioetcd.client", "INFO", "contact"),
        *[("trioetcd.client", "WARNING", "mirror")] * 2,
    ]


@pytest.mark.parametrize("held", ["module", "handler"])
def test_an_embedded_member_serves_a_caller_that_holds_a_lock_of_logging(tmp_path, held):
    records = []
    with (
        handling(records.append) as handler,
        configuring() if held == "module" else handler.lock,
        embed(tmp_path) as client,
    ):
        assert client.get_value("k") is None
    assert any("ready to serve" in one.getMessage() for one in records if one.name == "trioetcd")


@for_each_client
async def test_a_slow_handler_has_received_every_record_in_order_once_the_client_is_closed(flavor, etcd):
    messages = []

    def emit(record):
        threading.Event().wait(0.02)
        messages.append(record.getMessage())

    with handling(emit):
        async with flavor.connect(etcd.endpoints) as client:
            await log_invalid(client, 5)
        assert "connected to" in messages[0]
        assert [f"k/{number}" in message for number, message in enumerate(messages[1:])] == [True] * 5


@for_each_client
async def test_a_call_returns_after_its_records_have_been_emitted(flavor, etcd, monkeypatch):
    """Tests read `caplog` right after a call."""
    monkeypatch.setattr(log, "CALL_SECONDS", PATIENCE_SECONDS)  # for a busy machine
    modules = []

    def emit(record):
        threading.Event().wait(0.1)
        modules.append(record.module)

    with handling(emit):
        async with flavor.connect(etcd.endpoints) as client:
            await client.put("k", "no number")
            assert modules == ["contact"]
            async with client.mirror("k", value_type=int):
                assert modules == ["contact", "mirror"]


def test_an_asyncio_client_closes_while_the_clock_of_its_loop_is_frozen(etcd):
    records, is_closing = [], threading.Event()

    def emit(record):
        is_closing.wait(PATIENCE_SECONDS)
        threading.Event().wait(0.3)
        records.append(record)

    async def main():
        with handler.lock:  # so that the call does not wait for its record
            await (await context.__aenter__()).get("k")
        is_closing.set()
        await context.__aexit__(None, None, None)

    context = aio.connect(etcd.endpoints)
    thread = threading.Thread(target=asyncio.run, args=[main()], daemon=True)
    with handling(emit) as handler, freezegun.freeze_time("2001-01-01"):
        thread.start()
        thread.join(PATIENCE_SECONDS)
        assert (thread.is_alive(), len(records)) == (False, 1)


def test_levels_and_disabled_loggers_apply(etcd, monkeypatch):
    records = []
    with handling(records.append):
        logging.getLogger("trioetcd").setLevel(logging.WARNING)
        with etcd.connect() as client:
            log_invalid_blocking(client, 1)
        for owner, name, value in ((log.LOGGER.logger, "disabled", True), (logging.root.manager, "disable", 30)):
            with monkeypatch.context() as patched, etcd.connect() as client:
                patched.setattr(owner, name, value)
                log_invalid_blocking(client, 1)
    assert [one.levelname for one in records] == ["WARNING"]


def test_a_handler_writes_the_records_of_its_own_client(etcd, monkeypatch):
    monkeypatch.setattr(log, "BRIEF_SECONDS", PATIENCE_SECONDS)  # for a busy machine
    with etcd.connect() as client, handling(lambda record: client.put(record.name, record.getMessage())):
        logging.getLogger("trioetcd.application").warning("started")
        client.close()
    with etcd.connect() as client:
        assert client.get_value("trioetcd.application") == b"started"
        assert client.get_value("trioetcd.client").startswith(b"connected to")


def test_a_handler_whose_every_write_causes_a_record_comes_to_an_end(etcd):
    messages = []

    def emit(record):
        messages.append(record.getMessage().split()[0])
        if len(messages) < 20:
            with etcd.connect() as client:
                client.put("log", record.getMessage())

    with handling(emit):
        logging.getLogger("trioetcd.application").warning("started")
        for _ in range(20):
            log.flush()
    assert messages == ["started", *["connected"] * 4]


def test_a_handler_that_writes_keys_loses_no_records_of_another_client(etcd, monkeypatch):
    monkeypatch.setattr(log, "CALL_SECONDS", 0)
    messages, has_written, may_return = [], threading.Semaphore(0), threading.Semaphore(0)

    def emit(record):
        messages.append(record.getMessage())
        writer.put("log", messages[-1])
        has_written.release()
        may_return.acquire(timeout=PATIENCE_SECONDS)

    with etcd.connect() as writer, etcd.connect() as client:
        client.put("k", "no number")
        writer.get("k")
        log.flush()
        with handling(emit):
            for number in range(8):  # each record arrives while the handler has the previous one
                with client.mirror("k", value_type=int):
                    if number:
                        may_return.release()
                    assert has_written.acquire(timeout=PATIENCE_SECONDS)
            may_return.release()
    assert len(messages) == 8


def test_a_failing_handler_is_reported_and_stops_neither_the_client_nor_later_records(etcd, capsys):
    with handling(lambda _: 1 / 0), etcd.connect() as client:
        log_invalid_blocking(client, 1)
    assert capsys.readouterr().err.count("ZeroDivisionError") == 2


def test_records_beyond_the_limit_are_dropped_and_counted(etcd, monkeypatch):
    monkeypatch.setattr(log, "RECORDS_MAX", 3)
    messages = []
    with handling(lambda record: messages.append(record.getMessage())) as handler, handler.lock:
        with etcd.connect() as client:
            log_invalid_blocking(client, 6)
        assert messages == []
    assert len(messages) == 4
    assert messages[-1].startswith("4 log records were dropped")


def test_closing_gives_up_on_a_handler_that_waits_for_a_lock_of_the_application(etcd):
    released, records = threading.Event(), []
    with handling(lambda record: released.wait(PATIENCE_SECONDS) and records.append(record)), etcd.connect() as client:
        client.get("k")
        log.flush(0.01)
        assert records == []
        released.set()
    assert len(records) == 1


def test_closing_emits_the_records_if_no_thread_can_be_started(etcd, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    records = []
    with handling(records.append), etcd.connect() as client:
        monkeypatch.setattr(threading.Thread, "start", refuse)
        client.get("k")
        client.close()
        assert len(records) == 1


FORKING = """
import logging, os, sys, time, warnings
from trioetcd.client.blocking import connect

class Slow(logging.Handler):
    def emit(self, record):
        time.sleep(0.2)
        os.write(1, f"{'parent' if os.getpid() == parent else 'child'} {record.process == os.getpid()}\\n".encode())

warnings.simplefilter("ignore")
parent, handler = os.getpid(), Slow()
logging.basicConfig(level=logging.INFO, handlers=[handler])
client = connect()
with handler.lock:
    client.get("k")
    if (child := os.fork()) == 0:
        client.get("k")
        client.close()
        os._exit(0)
    os.waitpid(child, 0)
"""


@pytest.mark.process
def test_a_forked_child_emits_only_its_own_records_and_the_parent_emits_its_own_at_exit(etcd):
    assert run(FORKING, etcd) == ["child True", "parent True"]


FIRST_USE = """
import dataclasses, logging, sys, tempfile
from trioetcd.client import Tls
from trioetcd.client.blocking import connect
from trioetcd.embed.blocking import embed

@dataclasses.dataclass
class Job:
    name: str

with logging._lock:
    for transport in ("grpc", "json"):
        with connect(transport=transport, tls=Tls(ca=sys.argv[1])) as client:
            client.put("k", Job("a"))
            with client.lock("l"), client.mirror("k", value_type=Job) as mirror:
                print(mirror["k"].name)
    with tempfile.TemporaryDirectory() as folder, embed(folder) as client:
        print(client.get("k").count)
"""


@pytest.mark.process
def test_no_lazy_import_in_the_clients_thread_needs_the_lock_of_logging():
    with MemoryServer(tls=True) as etcd:
        assert run(FIRST_USE, etcd, etcd.tls.ca) == ["a", "a", "0"]


DJANGO_FILES = {
    "settings.py": """
SECRET_KEY = "test"
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"etcd": {"class": "handlers.EtcdHandler"}},
    "root": {"handlers": ["etcd"], "level": "DEBUG"},
}
""",
    "handlers.py": """
import logging
from trioetcd.client.blocking import connect

with connect(timeout=30) as client:
    PREFIX = client.get_value("log-prefix", value_type=str)

class EtcdHandler(logging.Handler):
    client = connect(timeout=30)

    def emit(self, record):
        self.client.put(PREFIX + record.name, record.getMessage())
""",
}


@pytest.mark.process
def test_django_starts_with_a_logging_setting_that_reads_a_key(etcd, tmp_path):
    for name, code in DJANGO_FILES.items():
        (tmp_path / name).write_text(code)
    command = "import logging; logging.getLogger('shop').info('started'); print('running')"
    with etcd.connect() as client:
        client.put("log-prefix", "logs/")
        arguments = ("-m", "django", "shell", "--settings=settings", "--verbosity=0", "--command", command)
        assert run(None, etcd, *arguments, cwd=tmp_path) == ["running"]
        assert client.get_value("logs/shop") == b"started"
        assert client.get_value("logs/trioetcd.client").startswith(b"connected to")


def test_a_handler_needs_no_lock():
    proceed = threading.Event()
    with handling(None) as handler:
        handler.handle = lambda _: proceed.wait(PATIENCE_SECONDS)
        handler.acquire = handler.release = lambda: None
        del handler.lock  # as if `createLock` did nothing
        log.Log(logging.getLogger("trioetcd"), always_queues=True).info("queued")
        try:
            assert log.pending() is not None
        finally:
            proceed.set()


@pytest.mark.parametrize("name", ["asyncio", "blocking"])
def test_closing_a_client_does_not_wait_for_the_records_of_another(etcd, name):
    may_emit, has_given_up = threading.Event(), threading.Event()

    def emit(record):
        if record.module == "mirror" and not may_emit.wait(PATIENCE_SECONDS / 4):
            has_given_up.set()

    async def open_and_close():
        async with FLAVORS[name].connect(etcd.endpoints):
            pass

    with handling(emit), etcd.connect() as other:
        log_invalid_blocking(other, 1)
        FLAVORS[name].run(open_and_close)
        assert not has_given_up.is_set()
        may_emit.set()


def test_a_simulation_does_not_wait_for_the_records_of_a_real_client():
    may_emit, logger = threading.Event(), logging.Logger("earlier client")  # noqa: LOG001 # private to this test
    logger.addFilter(lambda _: may_emit.wait(PATIENCE_SECONDS))

    async def main():
        async with aio.connect() as client:
            log.Log(logger, always_queues=True).warning("reconnecting")
            writing = asyncio.create_task(client.put("k", "v"))
            await asyncio.sleep(0.1)
            may_emit.set()
            log.flush()
            await writing

    AioVirtualEtcd(1).run(main)
