"""`ls` and key completion list one level, and skip what is inside its folders."""

import json
from random import Random

import pytest
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from tests.harness.servers import lone_member, running
from trioetcd.cli import main
from trioetcd.client import blocking, put_op
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd
from trioetcd.tools.keys import folders
from trioetcd.tools.keys.folders import Listing, entry_of

LARGE_FOLDER = [b"a/large/%04d" % number for number in range(1100)]


def batches(keys):
    return [[put_op(key, "") for key in keys[start : start + 100]] for start in range(0, len(keys), 100)]


async def list_all(client, prefix, between=None):
    """Return the entries, and the number of requests."""

    async def call(request):
        requests.append(request)
        return await client.call(request)

    requests, entries, listing = [], [], Listing(call, prefix)
    while page := await listing.next_page():
        entries += page
        if between:
            await between()
    return entries, len(requests)


async def test_a_listing_equals_the_entries_of_all_keys(autojump_clock, monkeypatch):
    monkeypatch.setattr(folders, "_PAGE_KEYS_MIN", 1)
    random = Random(0)
    keys = sorted({bytes(random.choices(b"\0/0a\xff", k=random.randint(1, 5))) for _ in range(300)})
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for batch in batches(keys):
            await client.txn(success=batch)
        for prefix in (b"", b"/", b"a", b"a/", b"//", b"\xff", b"\xff/", b"\0", b"missing"):
            entries, requests = await list_all(client, prefix)
            assert entries == [*dict.fromkeys(entry_of(key, prefix) for key in keys if key.startswith(prefix))]
            assert requests <= max(len(entries), 1)


async def test_a_listing_in_parts_repeats_no_folder(autojump_clock, monkeypatch):
    """A folder may reach beyond the guessed ends of several parts."""
    monkeypatch.setattr(folders, "_PAGE_KEYS_MIN", 1)
    monkeypatch.setattr(folders, "_PAGE_KEYS_MAX", 1)
    monkeypatch.setattr("trioetcd.client.operations.paging._COUNTED_MAX", 1)
    keys = [b"a.%c" % number for number in range(232, 256)] + [b"a/%c" % number for number in range(256)] + [b"b"]
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for batch in batches(keys):
            await client.txn(success=batch)
        assert (await list_all(client, b""))[0] == [*dict.fromkeys(entry_of(key, b"") for key in keys)]


async def test_a_listing_skips_large_folders_and_keeps_its_revision(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        for batch in batches([*LARGE_FOLDER, b"a/old"]):
            await client.txn(success=batch)
        entries, requests = await list_all(client, b"a/", lambda: client.put("a/new", ""))
        assert (entries, requests) == ([(b"a/large/", True), (b"a/old", False)], 2)
        entries, requests = await list_all(client, b"a/large/")
        assert (len(entries), requests) == (len(LARGE_FOLDER), 4)


@pytest.mark.process
@pytest.mark.parametrize("kind", ["trioetcd", "etcd"])
def test_ls_prints_one_level(kind, tmp_path):
    def ls(*words):
        result = CliRunner().invoke(main, ["ls", *words, f"--endpoints={server.client_url}"])
        assert result.exit_code == 0, result.output
        return result.stdout

    with running(server := lone_member(kind, tmp_path)):
        assert ls() == ""
        with blocking.connect([server.client_url]) as client:
            for batch in batches([*LARGE_FOLDER, b"a/next/1", b"a/z", b"/b/c", b"\xff"]):
                revision = client.txn(success=batch).header.revision
        assert ls("a/") == ls("a") == "a/large/\na/next/\na/z\n"
        entries = [{"prefix": "/b/"}, {"prefix": "a/"}, {"key_base64": "/w=="}]
        assert json.loads(ls("-w=json")) == {"revision": revision, "entries": entries}


def test_completion_offers_a_folder_that_follows_a_large_one(monkeypatch):
    monkeypatch.setattr("trioetcd.cli.ctl.key_completion._SECONDS_MAX", 60)
    with MemoryServer() as server:
        with server.connect() as client:
            for batch in batches([*LARGE_FOLDER, b"a/next/1"]):
                client.txn(success=batch)
        completer = ShellComplete(main, {}, "trioetcd", "_TRIOETCD_COMPLETE")
        offered = completer.get_completions(["get", f"--endpoints={server.endpoints[0]}"], "a/")
    assert [item.value for item in offered] == ["a/large/", "a/next/"]
