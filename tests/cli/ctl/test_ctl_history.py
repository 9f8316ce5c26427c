"""The output of `history`."""

import json
import re

import pytest
from click.testing import CliRunner

from tests.harness.servers import lone_member, running
from trioetcd.cli.ctl.output.display import Display
from trioetcd.cli.main import main
from trioetcd.client import blocking

pytestmark = pytest.mark.process


@pytest.fixture
def server(tmp_path):
    with running(member := lone_member("trioetcd", tmp_path)):
        yield member


def history(server, *words):
    result = CliRunner().invoke(main, ["history", f"--endpoints={server.client_url}", *words])
    return result.exit_code, result.stdout, result.stderr


def test_changes_are_printed_with_their_revisions(server):
    with blocking.connect(server.client_url) as client:
        client.put("a/1", "grün", lease=client.lease_grant(600, lease_id=31).ID)
        client.put("a/\t", b"\x1b[2J\n\xff")
        client.delete("a/1")
        client.put("b")
        lines = ["2\tPUT\ta/1\tgrün\n", "3\tPUT\ta/\\x09\t\\x1b[2J\\x0a\\xff\n", "4\tDELETE\ta/1\n"]
        assert history(server, "a/", "--prefix") == (0, "".join(lines), "")
        assert history(server, "a/1", "--rev=3") == (0, lines[2], "")
        assert history(server, "b", "--hex") == (0, "5\tPUT\t\\x62\t\n", "")
        hint = "Found no change of the key 'never' itself. For the keys that start with it, add --prefix.\n"
        assert history(server, "never") == (0, "", hint)
        put = {"type": "PUT", "version": 1}
        assert [*map(json.loads, history(server, "a/", "--prefix", "--write-out=json")[1].splitlines())] == [
            {**put, "revision": 2, "create_revision": 2, "key": "a/1", "value": "grün", "lease": f"{31:016x}"},
            {**put, "revision": 3, "create_revision": 3, "key": "a/\t", "value_base64": "G1sySgr/"},
            {"revision": 4, "type": "DELETE", "key": "a/1"},
        ]
        assert history(server, "never", "-w=table") == (4, "", "Error: table not supported as output format\n")

        client.compact(3)
        cut = (0, lines[2], "Changes before revision 3 have been compacted.\n")
        assert history(server, "a/1") == history(server, "a/1", "--rev=2") == cut
        assert history(server, "a/1", "--rev=3") == (0, lines[2], "")


def test_a_compaction_during_the_run_is_reported_with_a_way_to_continue(server, monkeypatch):
    def print_revision(display, line):
        if line.startswith("2\t"):
            client.compact(100, physical=True)
        print_line(display, line.partition("\t")[0])

    print_line = Display.line
    monkeypatch.setattr(Display, "line", print_revision)
    with blocking.connect(server.client_url) as client:
        for _ in range(100):  # far more than the buffers between the member and the command hold
            client.put("k", "x" * 500_000)
        code, output, errors = history(server, "k")
    missing, advice = re.search(r"revisions (\d+) to 99 were compacted.* with (--rev \d+)", errors).groups()
    assert (code, [*map(int, output.split())]) == (1, [*range(2, int(missing))])
    assert history(server, "k", *advice.split()) == (0, "100\n101\n", "")


def test_a_skipped_revision_selects_the_changes_after_the_gap(server):
    with blocking.connect(server.client_url) as client:
        client.put("a", "before")
        server.stop()
        server.command = [*server.command, "--force-new-cluster"]
        with running(server):
            client.put("a", "after")
            lines = ["2\tPUT\ta\tbefore\n", "1000000003\tPUT\ta\tafter\n"]
            assert history(server, "a") == (0, "".join(lines), "")
            assert history(server, "a", "--rev=3") == (0, lines[1], "")
