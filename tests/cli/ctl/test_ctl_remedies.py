"""A command that is changed as its error or warning suggests does what was asked."""

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner, Result

from tests.cli.files.damaged_data import KEYS, data, flip, lagging, segments, written
from trioetcd.cli import main
from trioetcd.cli.check import datascale
from trioetcd.cli.ctl import keys
from trioetcd.cli.ctl.exits import Refusal
from trioetcd.cli.ctl.mirror import Copy
from trioetcd.client import connect
from trioetcd.testing.server import MemoryServer

__all__ = ["data", "lagging", "written"]


@pytest.fixture(scope="module")
def server() -> Iterator[MemoryServer]:
    with MemoryServer(strict_reconfig_check=False) as server:
        yield server


@pytest.fixture(autouse=True)
def _environment(server: MemoryServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", server.endpoints[0])


def run(line: str, typed: str | bytes | None = None) -> Result:
    return CliRunner().invoke(main, shlex.split(line), input=typed)


def succeeds(line: str, typed: str | bytes | None = None) -> str:
    result = run(line, typed)
    assert (result.exit_code, result.stderr) == (0, ""), result.output
    return result.stdout


@pytest.mark.parametrize(
    ("wrong", "advice", "corrections"),
    [
        ("get", "get --help' for help", ["get --help"]),
        ("get k --prefx", "did you mean --prefix", ["get k --prefix"]),
        ("delete k", "Did you mean 'del'?", ["del k"]),
        ("set k v", "Did you mean 'put'?", ["put k v"]),
        ("SET k v", "Did you mean 'put'?", ["put k v"]),
        ("save", "Did you mean 'snapshot save'?", ["snapshot save --help"]),
        ("wach", "Did you mean 'watch'?", ["watch --help"]),
        ("lease lst", "Did you mean 'list'?", ["lease list"]),
        ("put k -1", "put -- before a value that starts with a dash", ["put k -- -1"]),
        ("get k --prefix=maybe", "expected true or false", ["get k --prefix=true", "get k --prefix=false"]),
        ("get k --order=up", "expected one of ASCEND", ["get k --order=ASCEND"]),
        ("get k --prefix --from-key", "choose one", ["get k --prefix", "get k --from-key"]),
        ("get k --keys-only --count-only", "choose one", ["get k --keys-only", "get k --count-only -w fields"]),
        ("get k --count-only", "only for `--write-out=fields`", ["get k --count-only --write-out=fields"]),
        ("get k --print-value-only -w json", "`--write-out=simple`", ["get k --print-value-only --write-out=simple"]),
        ("get a b --prefix", "only accept one argument", ["get a --prefix"]),
        ("lease timetolive x", "expecting ID in Hex", ["lease timetolive 1f"]),
        (
            "member add m http://127.0.0.1:1 --learner",
            "did you mean --peer-urls=http://127.0.0.1:1",
            ["member add m --peer-urls=http://127.0.0.1:1 --learner"],
        ),
    ],
)
def test_corrected_arguments_are_accepted(wrong: str, advice: str, corrections: list[str]) -> None:
    refused = run(wrong)
    assert refused.exit_code
    assert advice in refused.stderr
    for line in corrections:
        succeeds(line)


def test_a_range_is_deleted_without_delay_with_the_suggested_flag(monkeypatch: pytest.MonkeyPatch) -> None:
    delays: list[float] = []

    async def sleep(seconds: float) -> None:
        delays.append(seconds)

    monkeypatch.setattr(keys, "trio", SimpleNamespace(sleep=sleep))
    warned = CliRunner().invoke(main, ["del", "range/a", "range/c"], prog_name="etcdctl")
    (flag,) = re.findall("You can provide `(.*)` flag", warned.output)
    succeeds("put range/b v")
    assert (succeeds(f"del range/a range/c {flag}"), len(delays)) == ("1\n", 1)


@pytest.mark.parametrize(
    ("line", "wrong", "advice", "corrected"),
    [
        ("txn", "k > 0\n\n\n\n", 'a form such as mod("key") > "0"', 'mod("key") > "0"\n\n\n\n'),
        ("txn", "\nset k v\n\n\n", "expected get, put or del", "\nput k v\n\n\n"),
        ("txn", "\nput k v", "must end with an empty line", "\nput k v\n\n\n"),
    ],
)
def test_corrected_input_is_accepted(line: str, wrong: str, advice: str, corrected: str) -> None:
    assert advice in run(line, wrong).stderr
    succeeds(line, corrected)


def test_a_file_is_imported_after_it_is_saved_as_utf8() -> None:
    text = '{"key": "city", "value": "Zürich"}\n'
    Path("keys").write_text(text, encoding="latin-1")
    assert "save it as UTF-8" in run("import keys").stderr
    Path("keys").write_text(text, encoding="utf-8")
    assert run("import keys").exit_code == 0
    assert succeeds("get city --print-value-only") == "Zürich\n"


@pytest.mark.parametrize("name", ["status", "restore"])
def test_the_offline_snapshot_commands_of_etcdctl_3_5_accept_its_global_options(name: str) -> None:
    assert run("snapshot save saved").exit_code == 0
    result = run(f"--write-out=json snapshot {name} saved --cacert=unused")
    assert (result.exit_code, result.stdout.startswith('{"hash":')) == (0, name == "status")


@pytest.mark.parametrize(("flag", "copy"), [("--dest-prefix=to/", "to/k"), ("--no-dest-prefix", "k")])
def test_make_mirror_takes_either_prefix_flag(monkeypatch: pytest.MonkeyPatch, flag: str, copy: str) -> None:
    async def stop_when_copied(_: object) -> None:
        async with connect(destination.endpoints) as client, client.watch(copy, start_revision=1) as watch:
            await anext(watch)
        raise Refusal("copied")

    monkeypatch.setattr(Copy, "report", stop_when_copied)
    succeeds("put from/k v")
    with MemoryServer() as destination:
        line = f"make-mirror {destination.endpoints[0]} --prefix=from/ --command-timeout=60s"
        assert "choose one" in run(f"{line} --dest-prefix=to/ --no-dest-prefix").stderr
        assert run(f"{line} {flag}").stderr == "Error: copied\n"


def test_a_used_prefix_is_deleted_only_in_the_checked_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(datascale._SCALES, "s", datascale._SCALES["s"]._replace(keys=1, clients=1))
    succeeds("put 'a prefix/k' v")
    with MemoryServer(tls="mutual") as checked:
        tls = checked.tls
        connection = f"--endpoints={checked.endpoints[0]} --cacert={tls.ca} --cert={tls.cert} --key={tls.key}"
        check = f"check datascale --prefix='a prefix/' {connection}"
        succeeds(f"put 'a prefix/k' v {connection}")
        (line,) = re.findall("has keys. Delete with .trioetcd (.*). first", run(check).stderr)
        assert succeeds(line) == "1\n"
        assert "Start data scale check" in run(check).stdout
    assert succeeds("get 'a prefix/k' --print-value-only") == "v\n"


def test_several_damaged_directories_are_salvaged_and_restored_as_suggested(lagging: Path) -> None:
    for name, segment in (("m1", -3), ("m2", -2)):
        flip(segments(shutil.copytree(lagging, Path(name)))[segment], 600)
    assert "salvage each, and use the highest revision" in run("utl export --salvage m1 m2 both.snap").stderr
    outputs = {name: run(f"utl export --salvage {name} {name}.snap").stdout for name in ("m1", "m2")}
    revisions = {name: int(re.findall(r"at revision (\d+)", output)[0]) for name, output in outputs.items()}
    assert revisions["m1"] < revisions["m2"] <= KEYS
    assert run("utl snapshot restore m2.snap --data-dir restored").exit_code == 0
    restored = json.loads(succeeds("utl hashkv restored -w json"))
    assert restored["hashRevision"] == revisions["m2"] + 1_000_000_000
