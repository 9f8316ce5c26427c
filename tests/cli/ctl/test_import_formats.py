"""`import` of etcdctl's dumps and of mappings."""

import json
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.harness.programs import program
from tests.harness.tiers import require
from trioetcd.cli import main
from trioetcd.testing.server import MemoryServer
from trioetcd.tools.keys import key_dump, key_map

DUMP = {"header": {"revision": 3}, "kvs": [{"key": "YQ==", "value": "/wA=", "version": 1}, {"key": "Yg=="}], "count": 2}


@pytest.fixture
def server() -> Iterator[MemoryServer]:
    with MemoryServer(max_txn_ops=10) as server:
        yield server


def run(server: MemoryServer, line: str, stdin: str | bytes = "", *, code: int = 0) -> Result:
    words = [*shlex.split(line), f"--endpoints={server.endpoints[0]}"]
    result = CliRunner().invoke(main, words, input=stdin, catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


def take_keys(server: MemoryServer) -> dict[bytes, bytes]:
    with server.connect() as client:
        return {pair.key: pair.value for pair in client.delete("", prefix=True, prev_kv=True).prev_kvs}


@pytest.mark.parametrize("dumper", ["own", "etcdctl"])
def test_a_dump_is_imported_without_its_leased_keys_and_only_if_it_is_complete(server: MemoryServer, dumper: str):
    def dump(*options: str) -> bytes:
        words = ["get", "", "--prefix", "-w", "json", *options]
        if dumper == "own":
            return run(server, shlex.join(words)).stdout_bytes
        require("go")
        command = [program("etcdctl"), *words, f"--endpoints={server.endpoints[0]}"]
        return subprocess.run(command, capture_output=True, check=True).stdout

    assert run(server, "import", dump()).output == "imported 0 keys\n"
    keys = {b"a": b"YQ==", b"empty": b"", b"\xff": b"\0\xfe"}
    with server.connect() as client:
        for key, value in keys.items():
            client.put(key, value)
        client.put("leased", "v", lease=client.lease_grant(600))
    complete, limited, bare, filtered = dump(), dump("--limit=2"), dump("--keys-only"), dump("--max-mod-rev=2")
    take_keys(server)
    assert "without --limit" in run(server, "import", limited, code=3).stderr
    assert "without --keys-only" in run(server, "import", bare, code=3).stderr
    assert take_keys(server) == {}
    assert "lacks 3 keys" in run(server, "import", filtered).stderr
    assert run(server, "import", complete).output.startswith("imported 3 keys\nskipped 1 key with a lease")
    assert take_keys(server) == keys


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("", json.dumps(DUMP)),
        ("", json.dumps(DUMP, indent=2, sort_keys=True)),
        ("", '\n{"key": "a", "value_base64": "/wA="}\n{"key": "b", "value": ""}'),
        ("--format map", "a: !!binary |\n  /w\n  A=\nb: ''"),
    ],
    ids=["dump", "dump after jq", "export", "map"],
)
def test_the_encoding_and_line_endings_do_not_matter(server: MemoryServer, tmp_path: Path, options: str, text: str):
    for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
        (file := tmp_path / "keys").write_bytes(f"\ufeff{text}\n".replace("\n", "\r\n").encode(encoding))
        for argument in ("-", shlex.quote(str(file))):
            run(server, f"import {argument} {options}", file.read_bytes())
            assert take_keys(server) == {b"a": b"\xff\0", b"b": b""}


@pytest.mark.parametrize(
    "text",
    [
        "a: b\n",
        "a\nb\n",
        '{"a": "YQ=="}',
        '{\n  "a": "b"\n}',
        '[{"key": "YQ==", "value": "YQ=="}]',
        '{"key": "YQ==", "value": "YQ==", "version": 1}',
        '{"header": {}, "members": []}',
        '{"kvs": [{"key": "a", "value": "not base64"}]}',
        json.dumps(DUMP)[:-20],
        f"{json.dumps(DUMP)}\n{json.dumps(DUMP)}\n",
        pytest.param("[" * 100_000, id="deep"),
        pytest.param('{"header": {"a": ' + "[" * 100_000, id="deep dump"),
    ],
)
def test_other_input_gets_the_accepted_formats(server: MemoryServer, text: str):
    error = run(server, "import", text, code=3).stderr
    assert [name in error for name in ("`export`", "etcdctl get --prefix -w json", "--format map")] == [True] * 3
    assert take_keys(server) == {}


def test_the_size_of_a_dump_and_of_the_joined_keys_is_limited(server: MemoryServer, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(key_dump, "DUMP_CHARACTERS_MAX", 50)
    monkeypatch.setattr(key_map, "EXPANDED_BYTES_MAX", 50)
    assert "larger than the limit" in run(server, "import", json.dumps(DUMP, indent=1), code=3).stderr
    assert "exceed the limit" in run(server, "import --format map", f"{'x' * 30}: {{a: 1, b: 2}}", code=3).stderr


@pytest.mark.parametrize(("prefix", "start"), [("", b""), ("app", b"app/"), ("app/", b"app/"), ("/", b"/")])
def test_names_are_joined_under_the_prefix(server: MemoryServer, prefix: str, start: bytes):
    run(server, f"import --format map --prefix={prefix}", "db: {host: a, pool: {size: 010}}\ntls: no")
    assert take_keys(server) == {start + b"db/host": b"a", start + b"db/pool/size": b"010", start + b"tls": b"no"}


def test_a_prefix_is_refused_for_the_other_formats(server: MemoryServer):
    assert "only with --format map" in run(server, "import --prefix new/", json.dumps(DUMP), code=128).stderr


def test_only_the_keys_that_differ_are_written(server: MemoryServer):
    mapping = {f"k{number:02}": "" for number in range(25)}
    run(server, "import --format map", json.dumps(mapping))
    with server.connect() as client:
        client.put("k01", "other")
        client.put("k02", "", lease=client.lease_grant(600))
        client.put("unlisted", "")
        revision = client.delete("k03").header.revision
        for output in ("imported 3 keys\n22 keys were", "imported 0 keys\n25 keys were"):
            assert run(server, "import --format map", json.dumps(mapping)).output.startswith(output)
        now = client.get("", prefix=True)
    assert (now.count, now.header.revision) == (26, revision + 1)
    assert [(one.key, one.value, one.lease) for one in now.kvs if one.mod_revision > revision] == [
        (key, b"", 0) for key in (b"k01", b"k02", b"k03")
    ]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("a: 1\nb:\n  - null\n", "line 3: the value of 'b/0' is null"),
        ("a: 1\nb:\n  c: ~\nd: 1", "line 3: the value of 'b/c' is null"),
        ("a: 1\nb: !!null", "line 2: the value of 'b' is null"),
        ("a: 1\nb: {port:80}", "line 2: the value of 'b/port:80' is null"),
        ("a: 1\nb: {placeholder}", "line 2: the value of 'b/placeholder' is null"),
        ("a/0: 1\na: [2]", "line 2: 'a/0' is already in line 1"),
        ("a:\n  b: 1\n  /b: 2", "line 3: 'a/b' is already in line 2"),
        ('{"a": 1,\n"b": null}', "line 2: the value of 'b' is null"),
        ("a/b: 1\na:\n  b: 2", "line 3: 'a/b' is already in line 1"),
        ("a: 1\n'': 2", "line 2: the key is empty"),
        ("\n- a", "line 2: --format map needs a YAML or JSON mapping"),
    ],
)
def test_a_mapping_is_validated_before_the_first_write(server: MemoryServer, text: str, problem: str):
    assert problem in run(server, "import --format map", text, code=3).stderr
    assert take_keys(server) == {}


@pytest.mark.parametrize("blank", ["{}", "[]", "", "# unset"])
def test_a_blank_is_an_empty_value_but_does_not_erase_one(server: MemoryServer, blank: str):
    for _ in range(2):
        assert "line 3: 'web/tls' " in run(server, "import --format map", f"a: 1\nweb:\n  tls: {blank}").stderr
    with server.connect() as client:
        assert client.get_value("web/tls") == b""
        client.put("web/tls", "hunter2")
        error = run(server, "import --format map", f"a: 2\nweb:\n  tls: {blank}", code=3).stderr
        assert ("line 3: 'web/tls' " in error, 'write ""' in error, "hunter2" in error) == (True, True, False)
        assert [pair.value for pair in client.get("", prefix=True).kvs] == [b"1", b"hunter2"]
    assert run(server, "import --format map", 'web:\n  tls: ""').output == "imported 1 key\n"
    assert take_keys(server) == {b"a": b"1", b"web/tls": b""}


@pytest.mark.parametrize(
    ("prefix", "text", "keys"),
    [
        ("p", "{}", {}),
        ("p", '{"a": {}, "b": []}', {b"p/a": b"", b"p/b": b""}),
        (
            "",
            "s:\n- url: a\n- [b, c]\n- {}\n-",
            {b"s/0/url": b"a", b"s/1/0": b"b", b"s/1/1": b"c", b"s/2": b"", b"s/3": b""},
        ),
        ("", "'': [a]", {b"/0": b"a"}),
        ("", "/myapp/url: a", {b"/myapp/url": b"a"}),
        ("/", "/myapp/url: a", {b"/myapp/url": b"a"}),
        ("/prod/", "/myapp/: {/url: a, l/: [b]}", {b"/prod/myapp/url": b"a", b"/prod/myapp/l/0": b"b"}),
        ("p//", "http://host/: a", {b"p//http://host/": b"a"}),
    ],
)
def test_items_are_numbered_and_names_share_one_slash(
    server: MemoryServer, prefix: str, text: str, keys: dict[bytes, bytes]
):
    run(server, f"import --format map --prefix={prefix}", text)
    assert take_keys(server) == keys


def suggested(result: Result) -> list[str]:
    return [line for line in result.stderr.splitlines() if line.startswith("  ")]


@pytest.mark.parametrize(
    ("before", "after", "left"),
    [
        ("s: [{a: 1, b: [2]}, 3]\ns2: 1\ns.x: 1", "s: [{a: 1}]", ["p/s/0/b/0", "p/s/1"]),
        ("s: [1]", "s: []", ["p/s/0"]),
        ("s: [{a: 1}, 2]", "s:", ["p/s/0/a", "p/s/1"]),
        ("s: {a: 1, 80: 2}", "s:", []),
        ("s: a,b", "s: [a]", ["p/s"]),
        ("s: [1, 2]", "s: [1]\ns/1: 2", []),
    ],
)
def test_outdated_keys_are_reported_and_stay(server: MemoryServer, before: str, after: str, left: list[str]):
    assert not suggested(run(server, "import --format map --prefix p", before))
    lines = suggested(run(server, "import --format map --prefix p", after))
    assert [line.removesuffix(" &&").split()[-1] for line in lines] == left
    assert {key.encode() for key in left} <= take_keys(server).keys()


def test_the_suggested_command_removes_exactly_the_outdated_keys(server: MemoryServer):
    with server.connect() as client:
        for key in ("-s/1/it's $(echo é) *", b"-s/0\0\x1b\xff'\"\\%s\n", b"-s0"):
            client.put(key, "old")
    lines = suggested(run(server, "import --format map", "-s: [a]"))
    assert all(line.isprintable() for line in lines)
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(["sh", "-c", "\n".join(lines)], env=os.environ | {"PATH": path}, check=True)
    assert take_keys(server) == {b"-s/0": b"a", b"-s0": b"old"}


def test_the_search_for_outdated_keys_needs_no_wider_permission(server: MemoryServer):
    for line in (
        "put p/b/1 old",
        "user add root:secret",
        "user grant-role root root",
        "user add app:secret",
        "role add app",
        "user grant-role app app",
        "role grant-permission app readwrite p/a/0",
        "role grant-permission app readwrite p/b/ --prefix",
        "auth enable",
    ):
        run(server, line)
    result = run(server, "import --format map --prefix p --user app:secret", "/a: [1]\nb: [2]")
    assert ("imported 2 keys" in result.stderr, "no permission to read 'p/a" in result.stderr) == (True, True)
    assert suggested(result) == [f"  trioetcd del --endpoints={server.endpoints[0]} --user=app -- p/b/1"]


@pytest.mark.parametrize("size", [2000, 600_000], ids=["over the request limit", "over the message limit"])
def test_a_value_over_the_limit_of_the_server_names_its_key(size: int):
    key = "long/" * 20 + "name"
    with MemoryServer(max_request_bytes=1000) as server:
        for line, content in (
            ("import --format map", {"a": "1", key: "x" * size}),
            ("import", {"key": key, "value": "x" * size}),
        ):
            assert f"'{key}'" in run(server, line, json.dumps(content), code=1).stderr
            assert take_keys(server) == {}


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        ("", '{"key": "a", "value": "old"}\n{"key": "b", "value": ""}'),
        ("", json.dumps(DUMP)),
        ("--format map", 'a:\nb: ""'),
    ],
    ids=["export", "dump", "map"],
)
def test_only_missing_leaves_existing_keys_unchanged(server: MemoryServer, flags: str, text: str):
    run(server, "put a later")
    output = run(server, f"import --only-missing {flags}", text).output
    assert output == (
        "imported 1 key\n1 key already existed, and was left unchanged\n"
        "Warning: kept 1 key with a value that differs from the file's. "
        "A program may have recreated such keys with its defaults:\n  'a'\n"
    )
    assert take_keys(server) == {b"a": b"later", b"b": b""}


def test_only_missing_names_a_value_that_is_too_large(server: MemoryServer):
    text = json.dumps({"key": "large", "value": "v" * 1_600_000})
    assert "the value of 'large' has 1,600,000 bytes" in run(server, "import --only-missing", text, code=1).stderr
