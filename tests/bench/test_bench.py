"""The benchmark's arithmetic and its detection of wrong responses, tested against fake servers in threads."""

import contextlib
import os
import socket
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench import generator
from bench.measure import BenchError, Usage, disk_bytes, percentile
from bench.options import Options, parse_arguments
from bench.registry import BENCHMARKS
from bench.tables import side_by_side

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks use epoll and /proc")

GOOD = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
BAD = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 2\r\n\r\n{}"


@contextlib.contextmanager
def answering(answer: bytes) -> Iterator[tuple[str, int]]:
    """Run a server that sends the same response to every request. Requests must have a known size."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve(connection: socket.socket) -> None:
        with connection, contextlib.suppress(ConnectionError):
            while data := connection.recv(65536):
                connection.sendall(answer * data.count(b"POST "))

    def accept() -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()

    thread = threading.Thread(target=accept, daemon=True)
    thread.start()
    try:
        yield listener.getsockname()
    finally:
        listener.shutdown(socket.SHUT_RDWR)
        listener.close()
        thread.join(5)


REQUESTS = [b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"] * 3


@linux_only
def test_an_error_response_fails_the_run() -> None:
    with answering(BAD) as address, pytest.raises(BenchError, match="503"):
        generator.send_all(address, REQUESTS)


@linux_only
def test_each_request_is_sent_once_and_timed() -> None:
    loop = generator.Loop(iter(REQUESTS * 5))
    with answering(GOOD) as address:
        loop.run(address, connections=4)
    assert len(loop.latencies) == 15


@linux_only
def test_a_server_disconnect_makes_the_load_generator_raise_an_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def hang_up() -> None:
            connection, _ = listener.accept()
            connection.close()

        thread = threading.Thread(target=hang_up)
        thread.start()
        with pytest.raises(generator.ServerGone):
            generator.Loop(iter(REQUESTS)).run(listener.getsockname(), connections=1)
        thread.join(5)


@pytest.mark.parametrize(
    ("data", "end"),
    [
        (b"", 0),
        (b"HTTP/1.1 200 OK\r\nContent-Le", 0),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab", 0),
        (b"HTTP/1.1 200 OK\r\ncontent-length:3\r\n\r\nabcHTTP", 40),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n0\r\n\r\nHTTP", 58),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n", 0),
    ],
)
def test_the_load_generator_finds_the_end_of_an_http_response(data: bytes, end: int) -> None:
    assert generator.response_end(data) == end


def test_percentile_returns_the_value_at_the_given_rank_or_zero_for_an_empty_list() -> None:
    values = [float(number) for number in range(100)]
    assert percentile(values, 0.5) == 50
    assert percentile(values, 0.99) == 99
    assert percentile(values, 1.0) == 99
    assert percentile([], 0.5) == 0


def test_the_report_shows_the_ratio_of_trioetcd_to_etcd_results() -> None:
    rows = (("size", "size", "{:.0f}"),)
    assert "| 1.50" in side_by_side(rows, {"etcd": {"size": 2}, "trioetcd": {"size": 3}})
    assert "| -" in side_by_side(rows, {"trioetcd": {"size": 3}})


@linux_only
def test_cpu_memory_and_disk_usage_are_measured(tmp_path: Path) -> None:
    used = Usage.of(os.getpid())
    assert used.cpu_seconds > 0
    assert used.resident_bytes > used.private_bytes > 1_000_000
    (tmp_path / "file").write_bytes(b"x" * 10_000)
    assert 10_000 <= disk_bytes(tmp_path) <= 20_000


def parse(*arguments: str) -> Options:
    return parse_arguments([(benchmark.name, benchmark.what) for benchmark in BENCHMARKS], arguments)


def test_all_benchmarks_run_by_default_and_arguments_select_a_subset() -> None:
    assert parse().benchmarks == tuple(benchmark.name for benchmark in BENCHMARKS)
    assert parse("load", "stress").benchmarks == ("load", "stress")
    assert parse("--servers", "trioetcd").kinds == ("trioetcd",)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["nosuch"], "nosuch"),
        (["--scenarios=nosuch"], "nosuch"),
        (["--servers=nosuch"], "nosuch"),
        (["workloads", "--lines=nosuch"], "nosuch"),
        (["workloads", "--objects=0"], "must be positive"),
        (["load", "--fsync-ms=3"], "applies only to"),
    ],
)
def test_invalid_arguments_are_rejected(arguments: list[str], error: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        parse(*arguments)
    assert error in capsys.readouterr().err
