"""etcd's snapshots and data directories convert to trioetcd's and back, with their full history."""

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from click.testing import CliRunner

from tests.harness.programs import program
from tests.harness.servers import Server, lone_member, running, trioetcd_command
from tests.process.client import Refused, b64, call, revision_of
from tests.process.snapshots import save
from tests.third_party.etcdctl import released_etcdctl
from trioetcd.api import messages as m
from trioetcd.cli import main
from trioetcd.client import blocking
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.state import history_of
from trioetcd.storage.identity.history import Relation, compare

pytestmark = pytest.mark.process

KEYS = 120
LEASES = (7, 8, 9)


@pytest.fixture(scope="module", params=["etcd", "newest-etcd"])
def etcd(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """An etcd member with history, leases and users. It received further requests after `SNAPSHOT` was saved."""
    server = lone_member(request.param, tmp_path_factory.mktemp(request.param), extra=["--snapshot-count=200"])
    with running(server):
        fill(server)
        save(server, server.directory / "snapshot")
        call(server, "/v3/kv/put", {"key": b64("later"), "value": b64("v"), "lease": str(LEASES[0])})
        call(server, "/v3/kv/deleterange", {"key": b64("key/0"), "range_end": b64("key/01")})
        call(server, "/v3/auth/user/add", {"name": "late", "password": "late"})
        server.kill_after_wal_writes()
        yield server


def fill(server: Server) -> None:
    for lease in LEASES:
        call(server, "/v3/lease/grant", {"ID": str(lease), "TTL": str(1000 + lease)})
    for number in range(KEYS):
        put = {"key": b64(f"key/{number % 70:03}"), "value": b64(f"{number}" * (number % 40))}
        put["lease"] = str(LEASES[number % 3]) if number % 4 == 0 else "0"
        call(server, "/v3/kv/txn", {"success": [{"request_put": put}, {"request_put": {**put, "key": b64("all")}}]})
        if number % 10 == 3:
            call(server, "/v3/kv/deleterange", {"key": b64(f"key/{number % 70:03}")})
    call(server, "/v3/kv/put", {"key": b64("big"), "value": b64("x" * 100_000)})
    call(server, "/v3/kv/compaction", {"revision": "50", "physical": True})
    call(server, "/v3/lease/revoke", {"ID": str(LEASES[1])})
    call(server, "/v3/auth/role/add", {"name": "reader"})
    permission = {"permType": "READ", "key": b64("key/"), "range_end": b64("key0")}
    call(server, "/v3/auth/role/grant", {"name": "reader", "perm": permission})
    for user, role in (("root", "root"), ("ann", "reader")):
        call(server, "/v3/auth/user/add", {"name": user, "password": user})
        call(server, "/v3/auth/user/grant", {"user": user, "role": role})
    call(server, "/v3/auth/user/add", {"name": "certificate", "options": {"no_password": True}})


def state_of(server: Server) -> dict[str, Any]:
    """Return all state visible to clients: the keys at every revision, leases with their keys, and users with roles."""
    state: dict[str, Any] = {}
    newest = revision_of(ask(server, "/v3/kv/range", key=b64("none")))
    for revision in range(1, newest + 2):
        answer = ask(server, "/v3/kv/range", key="AA==", range_end="AA==", revision=str(revision))
        state[f"revision {revision}"] = answer if "refused" in answer else (answer["kvs"], answer["count"])
    for lease in LEASES:
        answer = ask(server, "/v3/lease/timetolive", ID=str(lease), keys=True)
        state[f"lease {lease}"] = (answer.get("grantedTTL"), sorted(answer.get("keys", [])))
    for user in ask(server, "/v3/auth/user/list")["users"]:
        state[f"user {user}"] = ask(server, "/v3/auth/user/get", user=user, name=user).get("roles")
    state["role"] = ask(server, "/v3/auth/role/get", role="reader")["perm"]
    state["auth"] = ask(server, "/v3/auth/status")["authRevision"]
    call(server, "/v3/auth/enable", {})
    state["logged in"] = "token" in ask(server, "/v3/auth/authenticate", name="ann", password="ann")
    return state


def ask(server: Server, path: str, **body: object) -> dict[str, Any]:
    try:
        return call(server, path, body)
    except Refused as refusal:
        return {"refused": "compacted" in str(refusal) or "future" in str(refusal) or str(refusal)}


def utl(*arguments: object) -> bytes:
    command = [*trioetcd_command()[:-1], "utl", *map(str, arguments)]
    return subprocess.run(command, check=True, capture_output=True).stdout


def imported(source: Path, folder: Path) -> Server:
    """Create a member from etcd's files, without starting it."""
    member = lone_member("trioetcd", folder)
    utl("import", source, *new_member(member))
    return member


def new_member(member: Server) -> list[str]:
    peer_url = f"http://127.0.0.1:{member.peer_port}"
    return [
        f"--name={member.name}",
        f"--data-dir={member.data_dir}",
        f"--initial-cluster={member.name}={peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
    ]


def test_import_includes_writes_that_are_only_in_the_wal(etcd: Server, tmp_path: Path) -> None:
    member = imported(etcd.data_dir, tmp_path)
    with running(member, etcd):
        assert state_of(member) == state_of(etcd)


def test_keys_of_the_v2_api_are_imported(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """Some v2 keys are in a snapshot file and others only in the WAL. The events of both remain available."""
    etcd = lone_member("etcd", tmp_path / "etcd", extra=["--enable-v2", "--snapshot-count=20"])
    with running(etcd):
        for number in range(30):
            v2(etcd, f"n/{number % 7}", f"value={number}&ttl={number * 1000 + 1000}", method="PUT")
        v2(etcd, "n/3", method="DELETE")
        v2(etcd, "queue", "value=%C3%BC", method="POST")
        etcd.kill_after_wal_writes()
    member = lone_member("trioetcd", tmp_path / "member", extra=["--enable-v2"])
    assert CliRunner().invoke(main, ["utl", "import", str(etcd.data_dir), *new_member(member)]).exit_code == 0
    assert "use --enable-v2 to serve them" in capfd.readouterr().err
    with running(member, etcd):
        found = [[v2(one, path) for path in V2_READS] for one in (etcd, member)]
    assert found[0] == found[1]
    assert "ü" in str(found)


@pytest.mark.parametrize("snapshot_count", [5, 100_000])
def test_imported_v2_keys_match_etcd_after_quorum_reads_and_membership_changes(
    snapshot_count: int, tmp_path: Path
) -> None:
    """etcd logs quorum reads, and its membership changes advance the index that `prevIndex` compares."""
    flags = ["--enable-v2", f"--snapshot-count={snapshot_count}", "--strict-reconfig-check=false"]
    etcd = lone_member("etcd", tmp_path / "etcd", extra=flags)

    def change(action: str, **fields: object) -> Any:
        v2(etcd, "queue", f"value={action}", method="POST")  # etcd 3.5.1 may drop a change that follows another
        return call(etcd, f"/v3/cluster/member/{action}", fields)

    with running(etcd):
        v2(etcd, "read", "value=kept", method="PUT")
        v2(etcd, "directory/k", "value=1", method="PUT")
        with pytest.raises(HTTPError, match="500") as refused:  # logged too, but accepted only by etcd 3.4
            v2(etcd, "directory", "ttl=1000&refresh=true&prevExist=true", method="PUT")
        refused.value.close()
        added = change("add", peerURLs=["http://127.0.0.1:1"], isLearner=True)["member"]["ID"]
        with pytest.raises(Refused, match="too many learner"):
            change("add", peerURLs=["http://127.0.0.1:2"], isLearner=True)
        change("update", ID=added, peerURLs=["http://127.0.0.1:3"])
        with pytest.raises(Refused, match="Peer URLs already exists"):
            change("add", peerURLs=["http://127.0.0.1:3"], isLearner=True)
        change("remove", ID=added)
        with pytest.raises(Refused, match="not found"):
            change("remove", ID=added)
        index = v2(etcd, "swapped", "value=old", method="PUT")["node"]["modifiedIndex"]
        v2(etcd, f"swapped?prevIndex={index}", "value=new", method="PUT")
        v2(etcd, "read?quorum=true")
        expected = v2(etcd, V2_READS[0])
        etcd.kill_after_wal_writes()
    member = lone_member("trioetcd", tmp_path / "member", extra=["--enable-v2"])
    assert CliRunner().invoke(main, ["utl", "import", str(etcd.data_dir), *new_member(member)]).exit_code == 0
    with running(member):
        assert v2(member, V2_READS[0]) == expected


V2_READS = ("?recursive=true&sorted=true", "n/3?wait=true&waitIndex=5", "n?recursive=true&wait=true&waitIndex=34")


def v2(server: Server, path: str, body: str | None = None, *, method: str = "GET") -> Any:
    """Return the response without the remaining TTL."""
    request = Request(f"http://127.0.0.1:{server.client_port}/v2/keys/{path}", body and body.encode(), method=method)
    request.add_header("Content-Type", "application/x-www-form-urlencoded")
    with urlopen(request, timeout=60) as answer:
        return json.loads(re.sub(rb'"ttl":\d+,', b"", answer.read()))


def test_snapshots_round_trip_through_etcd(etcd: Server, tmp_path: Path) -> None:
    """An etcd snapshot restores to trioetcd, and a snapshot of that member restores to etcd with etcd's tools."""
    member = imported(etcd.directory / "snapshot", tmp_path / "imported")
    with running(member):
        save(member, tmp_path / "saved")
        before = state_of(member)
    assert "later" not in str(before)
    assert len(before) > KEYS

    restored = lone_member(etcd.kind, tmp_path / "restored")
    etcdutl = program("etcdutl") if etcd.kind == "newest-etcd" else released_etcdctl().with_name("etcdutl")
    status = [etcdutl, "snapshot", "status", tmp_path / "saved", "--write-out=json"]
    theirs = json.loads(subprocess.run(status, check=True, capture_output=True).stdout)
    ours = json.loads(utl("snapshot", "status", tmp_path / "saved", "--write-out=json"))
    if etcd.kind == "etcd":
        del theirs["totalKey"], ours["totalKey"]  # 3.5 counts every record in the database
        assert ours.pop("version") == "3.6.0", "trioetcd's `snapshot status` command must report storage version 3.6.0"
    assert theirs | ours == theirs
    subprocess.run([etcdutl, "snapshot", "restore", tmp_path / "saved", *new_member(restored)], check=True)
    with running(restored):
        assert state_of(restored) == before


def hash_of_keys(server: Server) -> int:
    with blocking.connect(server.client_url) as client:
        return client.call(m.HashKVRequest()).hash


@pytest.mark.parametrize("kind", ["etcd", "newest-etcd"])
def test_etcd_serves_a_snapshot_that_has_a_gap_in_its_revisions(kind: str, tmp_path: Path) -> None:
    member, restored = lone_member("trioetcd", tmp_path / "member"), lone_member(kind, tmp_path / "restored")
    for flags in ([], ["--force-new-cluster"]):
        member.command = [*member.command, *flags]
        with running(member):
            call(member, "/v3/kv/put", {"key": b64(f"after {flags}")})
            expected = hash_of_keys(member)
            if flags:
                save(member, tmp_path / "saved")
    etcdutl = program("etcdutl") if kind == "newest-etcd" else released_etcdctl().with_name("etcdutl")
    subprocess.run([etcdutl, "snapshot", "restore", tmp_path / "saved", *new_member(restored)], check=True)
    with running(restored):
        assert hash_of_keys(restored) == expected
        assert call(restored, "/v3/kv/range", {"key": b64("\0"), "range_end": b64("\0")})["count"] == "2"
        assert revision_of(call(restored, "/v3/kv/put", {"key": b64("by etcd")})) == 1_000_000_004
        call(restored, "/v3/kv/compaction", {"revision": 1_000_000_004, "physical": True})


@pytest.mark.parametrize("kind", ["etcd", "newest-etcd"])
def test_the_history_in_a_snapshot_proves_nothing_about_later_writes_to_etcd(kind: str, tmp_path: Path) -> None:
    member, restored = lone_member("trioetcd", tmp_path / "member"), lone_member(kind, tmp_path / "restored")
    with running(member):
        call(member, "/v3/kv/put", {"key": b64("by trioetcd")})
        save(member, tmp_path / "saved")
    etcdutl = program("etcdutl") if kind == "newest-etcd" else released_etcdctl().with_name("etcdutl")
    subprocess.run([etcdutl, "snapshot", "restore", tmp_path / "saved", *new_member(restored)], check=True)
    with running(restored):
        later = revision_of(call(restored, "/v3/kv/put", {"key": b64("by etcd")}))
        save(restored, tmp_path / "continued")
    with BoltReader(tmp_path / "saved") as saved, BoltReader(tmp_path / "continued") as continued:
        own, inherited = history_of(saved), history_of(continued)
    assert (bool(own.origin), inherited.origin) == (True, 0)
    assert compare(own, own.revision, inherited) is Relation.CONTINUES
    assert compare(own, later, inherited) is Relation.UNKNOWN  # etcd kept the bucket, but opened no branch
