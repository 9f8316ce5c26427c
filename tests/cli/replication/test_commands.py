"""The advice that the `trioetcd standby` commands print about their own flags and results."""

import re
import subprocess
import sys
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from tests.harness.wire import Connection
from trioetcd.cli import main
from trioetcd.cli.ctl.exits import Exit
from trioetcd.testing.server import MemoryServer


class Clusters:
    def __init__(self, source: MemoryServer, standby: MemoryServer) -> None:
        self.source, self.standby = source, standby

    def arguments(self, command: str) -> list[str]:
        words = command.replace("SOURCE", f"--source-endpoints={self.source.endpoints[0]}").split()
        return ["standby", *words, f"--endpoints={self.standby.endpoints[0]}"]

    def run(self, command: str, *, fails: bool = False) -> str:
        result = CliRunner().invoke(main, self.arguments(command), catch_exceptions=False)
        assert bool(result.exit_code) == fails, result.output
        return result.output


@pytest.fixture
def clusters() -> Iterator[Clusters]:
    with MemoryServer(enable_v2=True) as source, MemoryServer(2) as standby:  # the size changes the cluster ID
        with source.connect() as client:
            client.compact(client.put("k", "v").header.revision)
        clusters = Clusters(source, standby)
        clusters.run("rejoin SOURCE --discard-local-data")
        yield clusters


@pytest.mark.parametrize(
    ("mistake", "advice", "corrected"),
    [
        ("SOURCE", "pass either --fence-source", "SOURCE --fence-source"),
        ("--force --fence-source", "or --force if the source is lost", "--force"),
        ("--fence-source", "--source-endpoints is required", "SOURCE --fence-source"),
        ("SOURCE --force --switch=true", "--switch requires --fence-source", "SOURCE --fence-source --switch=true"),
        ("--fence-source --ignore-fence", "--ignore-fence requires --force", "--force --ignore-fence"),
    ],
)
def test_promote_succeeds_with_the_flags_that_its_usage_error_names(
    clusters: Clusters, mistake: str, advice: str, corrected: str
) -> None:
    assert advice in clusters.run(f"promote {mistake}", fails=True)
    assert "Promoted" in clusters.run(f"promote {corrected}")
    with clusters.standby.connect() as client:
        assert client.get_value("k") == b"v"


@pytest.mark.parametrize(
    ("mode", "flag"), [("SOURCE --fence-source", "--bump-revision=5"), ("--force", "--max-pause=5s")]
)
def test_promote_warns_of_a_flag_that_belongs_to_its_other_mode(clusters: Clusters, mode: str, flag: str) -> None:
    output = clusters.run(f"promote {mode} {flag}")
    assert re.findall(r"Warning: (\S+) has no effect", output) == [flag.partition("=")[0]]
    assert "Promoted" in output


@pytest.mark.parametrize(
    ("flags", "advice"),
    [
        ("SOURCE --fence-source", "instead make it a standby"),
        ("--force", "until `trioetcd standby rejoin` has succeeded"),
    ],
)
def test_the_former_source_becomes_a_standby_after_a_promotion(clusters: Clusters, flags: str, advice: str) -> None:
    assert advice in clusters.run(f"promote {flags}")
    back = Clusters(clusters.standby, clusters.source)
    assert "This cluster is a standby" in back.run("rejoin SOURCE")
    with clusters.source.connect() as client:
        assert client.get("k", serializable=True).kvs


@pytest.mark.parametrize("name", ["a", "_hidden", "_hidden/a"])
def test_a_promotion_does_not_drop_v2_keys_silently(clusters: Clusters, name: str) -> None:
    with Connection((clusters.source.host, clusters.source.port)) as connection:
        assert connection.request("PUT", f"/v2/keys/{name}?value=1").status == 201
    (flag,) = re.findall(r"has v2 keys.* pass (--\S+)", clusters.run("promote SOURCE --fence-source", fails=True))
    assert "Promoted" in clusters.run(f"promote SOURCE --fence-source {flag}")


def test_a_source_whose_v2_keys_were_deleted_is_promoted(clusters: Clusters) -> None:
    with Connection((clusters.source.host, clusters.source.port)) as connection:
        assert connection.request("PUT", "/v2/keys/_hidden?value=1").status == 201
        assert connection.request("DELETE", "/v2/keys/_hidden").status == 200
    assert "Promoted" in clusters.run("promote SOURCE --fence-source")


def test_a_source_that_does_not_report_its_v2_keys_is_judged_by_their_listing(clusters: Clusters, monkeypatch) -> None:
    monkeypatch.setattr("trioetcd.node.service.standby.V2Keys", SimpleNamespace(SOME=0, NONE=0))
    with Connection((clusters.source.host, clusters.source.port)) as connection:
        assert connection.request("PUT", "/v2/keys/a?value=1").status == 201
        assert "has v2 keys" in clusters.run("promote SOURCE --fence-source", fails=True)
        assert connection.request("DELETE", "/v2/keys/a").status == 200
    assert "Promoted" in clusters.run("promote SOURCE --fence-source")


@pytest.mark.process
def test_status_shows_that_an_interrupted_promotion_had_no_effect(clusters: Clusters) -> None:
    command = [sys.executable, "-m", "trioetcd", *clusters.arguments("promote SOURCE --fence-source")]
    done = subprocess.run([*command, "--switch=kill $PPID; sleep 60"], capture_output=True, text=True, check=False)
    assert done.returncode == Exit.INTERRUPTED
    (advice,) = re.findall(r"interrupted; check `trioetcd standby (\w+)`", done.stderr)
    assert "state: standby" in clusters.run(advice)
    assert "Promoted" in clusters.run("promote SOURCE --fence-source")


def test_the_sources_own_certificate_does_not_turn_verification_back_on() -> None:
    with MemoryServer(tls="mutual") as source, MemoryServer(2) as standby:
        with source.connect() as client:
            client.compact(client.put("k", "v").header.revision)
        flags = f"--insecure-skip-tls-verify --source-cert={source.tls.cert} --source-key={source.tls.key}"
        assert "This cluster is a standby" in Clusters(source, standby).run(
            f"rejoin SOURCE --discard-local-data {flags}"
        )


def test_empty_source_endpoints_do_not_skip_the_check_of_a_forced_promotion(clusters: Clusters) -> None:
    """That is what the documented command passes if `$SOURCE` is not set."""
    assert "--source-endpoints is empty" in clusters.run("promote --force --source-endpoints=", fails=True)
    assert "state: standby" in clusters.run("status")
