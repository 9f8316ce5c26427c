"""A command line that is probably a mistake changes nothing, except under the name `etcdctl`."""

import shlex
from collections.abc import Iterator

import pytest
from click.testing import CliRunner, Result

from trioetcd.cli import main
from trioetcd.cli.ctl import keys
from trioetcd.testing.server import MemoryServer

pytestmark = pytest.mark.parametrize("in_txn", [False, True], ids=["command", "txn"])


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryServer]:
    monkeypatch.setattr(keys, "_WARNING_SECONDS", 0)
    with MemoryServer() as server:
        with server.connect() as client:
            client.put("k", "old")
        yield server


def run(server: MemoryServer, line: str, *, in_txn: bool, program: str = "trioetcd") -> tuple[Result, bytes | None]:
    """Return the result, and the value that the key then has."""
    words = [f"--endpoints={server.endpoints[0]}", *(["txn"] if in_txn else shlex.split(line))]
    result = CliRunner().invoke(main, words, input=f"\n{line}\n\n\n", prog_name=program, catch_exceptions=False)
    with server.connect() as client:
        return result, client.get_value("k")


@pytest.mark.parametrize(
    ("line", "advice", "corrected", "value"),
    [
        ("del a z", 'from "a" up to "z", add --range', "del a z --range", None),
        ("put k two words", "put quotes around", 'put k "two words"', b"two words"),
        ("get a k z", "put quotes around", 'get "a k" z', b"old"),
    ],
)
def test_it_is_refused_with_a_remedy(
    server: MemoryServer, line: str, advice: str, corrected: str, value: bytes | None, *, in_txn: bool
) -> None:
    refused, found = run(server, line, in_txn=in_txn)
    assert (refused.exit_code != 0, refused.stdout, found) == (True, "", b"old")
    assert advice in refused.stderr
    done, found = run(server, corrected, in_txn=in_txn)
    assert (done.exit_code, done.stderr, found) == (0, "", value)


@pytest.mark.parametrize(("line", "value"), [("del a z", None), ("put k two words", b"two")])
def test_etcdctl_accepts_it(server: MemoryServer, line: str, value: bytes | None, *, in_txn: bool) -> None:
    done, found = run(server, line, in_txn=in_txn, program="etcdctl")
    assert (done.exit_code, found) == (0, value)


def test_an_empty_end_is_no_range(server: MemoryServer, *, in_txn: bool) -> None:
    done, found = run(server, 'del k ""', in_txn=in_txn)
    assert (done.exit_code, done.stderr, found) == (0, "", None)
