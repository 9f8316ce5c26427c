"""A marker in every place that takes a secret must not reach any output, log, metric, trace or file, nor the wire."""

import re
import shlex
import traceback
from base64 import b64encode
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import grpc
import pytest

from tests.harness.object_storage import ACCESS_KEY, new_key
from tests.setups.clusters import PROXY_READY, Cluster, Setup, Workshop, port_of
from tests.setups.commands import ROWS, Cell, all_commands
from tests.setups.launcher import Process, eventually
from tests.setups.link import link
from tests.setups.ports import new_port
from trioetcd.api import messages as m
from trioetcd.client import EtcdError, Tls, blocking

pytestmark = pytest.mark.process

MARKER = "marker5ecret"
_TLS_HANDSHAKE = b"\x16\x03"


def assert_absent(secrets: Iterable[str], places: dict[str, bytes]) -> None:
    found = [
        f"{name}: {content[max(at - 200, 0) : at + 100]!r}"
        for secret in secrets
        for name, content in places.items()
        if (at := content.find(secret.encode())) >= 0
    ]
    assert not found, "\n".join(found)


def files_in(folder: Path, pattern: str = "**/*") -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in folder.glob(pattern) if path.is_file()}


def key_lines(workshop: Workshop) -> list[str]:
    """Return a line of each private key that is past the header that all keys share."""
    return [path.read_text().splitlines()[2] for path in workshop.certificates.glob("*.key")]


# -- a cluster at work


@contextmanager
def collector() -> Iterator[tuple[int, list[bytes]]]:
    """Yield the port of an OTLP collector, and the requests that it has received."""
    received: list[bytes] = []
    export = grpc.unary_unary_rpc_method_handler(lambda request, _: received.append(request) or b"")
    service = "opentelemetry.proto.collector.trace.v1.TraceService"
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, handlers=[grpc.method_handlers_generic_handler(service, {"Export": export})])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield port, received
        finally:
            server.stop(None).wait()


def test_no_command_or_member_reveals_a_password_a_token_or_a_key(workshop: Workshop, tmp_path: Path) -> None:
    """Run every row with the password in the endpoint's URL, and with members that record all they can."""
    with collector() as (port, traces):
        flags = (
            *("--log-level=debug", "--warning-unary-request-duration=1ns", "--warning-apply-duration=1ns"),
            *(f"--audit-log={tmp_path}/audit.log", "--metrics=extensive", "--enable-distributed-tracing"),
            *(f"--distributed-tracing-address=127.0.0.1:{port}", "--distributed-tracing-sampling-rate=1000000"),
        )
        setup = Setup(tls="server", login="password", has_password_in_url=True, front="slow link", flags=flags)
        with workshop.cluster(setup) as cluster:
            for row in ROWS.values():
                if not row.commands[0].endswith(" start"):  # the proxies refuse such URLs; see `PLACES`
                    own = workshop.cluster(setup) if row.has_own_cluster else nullcontext(cluster)
                    with own as used, workshop.launcher.scope():
                        row.run(Cell(used, row.commands, {}))
            with pytest.raises(EtcdError):
                cluster.admin.call(m.AuthenticateRequest(name="root", password=MARKER))
            token = cluster.admin.call(m.AuthenticateRequest(name="root", password=workshop.passwords["root"])).token
            cluster.start("put", "k", "v", f"--auth-jwt-token={token}", f"--endpoints={cluster.member.url}").succeed()
            pages = {path: cluster.page(cluster.member.url, path).encode() for path in ("/metrics", "/debug/vars")}
            cluster.member.process.stop().succeed()
            files = files_in(cluster.folder)
            eventually(lambda: b"Authenticate" in b"".join(traces))
    assert b"UserChangePassword" in (tmp_path / "audit.log").read_bytes()
    assert cluster.traffic
    assert "slow request" in cluster.member.process.stderr
    passwords = [*workshop.passwords.values(), MARKER, "ada-first", "ada-second"]
    public = files_in(workshop.launcher.folder, "*.out") | files_in(workshop.launcher.folder, "*.err")
    public |= files_in(tmp_path) | pages | {"traces": b"".join(traces), "wire": b"".join(cluster.traffic)}
    assert_absent([*passwords, token.partition(".")[0], *key_lines(workshop)], public)
    assert_absent(passwords, files)


def test_peers_send_no_value_in_clear_text(workshop: Workshop) -> None:
    with workshop.cluster(Setup(tls="server")) as cluster:
        new, relayed = cluster.new_member("m2"), cluster.new_url()
        with link(port_of(relayed), port_of(new.peer_url)) as traffic:
            cluster.admin.put("k", MARKER)
            cluster.start("join", cluster.endpoints, *replace(new, peer_url=relayed).all_flags).expect("ready to serve")
            with cluster.client_of(new) as client:
                assert client.get("k", serializable=True).kvs[0].value == MARKER.encode()
    assert any(one.startswith(_TLS_HANDSHAKE) for one in traffic)
    assert_absent([MARKER], {"wire": b"".join(traffic)})


# -- every place, when the command fails


class Place(NamedTuple):
    """A command line with leading variables. `{to}` is a HOST:PORT, and `{live}` is a cluster without auth."""

    line: str
    stdin: str = ""


_MEMBER = (
    "--data-dir={new} --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --listen-client-urls={client} "
    "--advertise-client-urls={client}"
)
_DISCOVER = f"serve {_MEMBER} --discovery-token=t --discovery-request-timeout=200ms"
_S3 = f"AWS_ACCESS_KEY_ID={ACCESS_KEY} AWS_SECRET_ACCESS_KEY={{secret}} AWS_SESSION_TOKEN={{secret}} AWS_REGION=r"
_STANDBY = "standby rejoin --endpoints={live}"

PLACES = [
    Place("get k --endpoints={to} --user=root:{secret}"),
    Place("get k --endpoints={to} --user=root --password={secret}"),
    Place("get k --endpoints={to} --user=root", stdin=f"{MARKER}\n"),
    Place("get k --endpoints={to} --auth-jwt-token={secret}"),
    Place("ETCDCTL_USER=root ETCDCTL_PASSWORD={secret} endpoint status --endpoints={to}"),
    Place("endpoint health --endpoints=root:{secret}@{to}"),
    Place("defrag --endpoints=http://root:{secret}@{to}"),
    Place("get k --endpoints=http://root:{secret}@{to}/path"),
    Place("get k --endpoints=http://root:{secret},rest@{to}"),
    Place("get k --endpoints=ftp://root:{secret}@{to}"),
    Place("get k --endpoints={to} --pasword={secret}"),
    Place("--user=root:{secret} --endpoints={to} gte k"),
    Place("user add ada:{secret} --endpoints={to}"),
    Place("user add ada --new-user-password={secret} --endpoints={to}"),
    Place("user add ada {secret} --endpoints={to}"),
    Place("user passwd ada --endpoints={to}", stdin=f"{MARKER}\n{MARKER}\n"),
    Place("user passwd ada --endpoints={to}", stdin=f"{MARKER}\nother\n"),
    Place("make-mirror {to} --endpoints={live} --dest-user=root:{secret}"),
    Place("make-mirror {to} --endpoints={live} --dest-user=root --dest-password={secret}"),
    Place("make-mirror http://root:{secret}@{to} --endpoints={live}"),
    Place(f"{_STANDBY} --source-endpoints={{to}} --source-user=root:{{secret}}"),
    Place(f"{_STANDBY} --source-endpoints=http://root:{{secret}}@{{to}}"),
    Place("member add m --peer-urls=http://root:{secret}@{to} --endpoints={to}"),
    Place(f"join {{to}} {_MEMBER} --user=root --password={{secret}}"),
    Place(f"join http://root:{{secret}}@{{to}} {_MEMBER}"),
    Place(f"{_DISCOVER} --discovery-endpoints={{to}} --discovery-user=root:{{secret}}"),
    Place(f"{_DISCOVER} --discovery-endpoints={{to}} --discovery-user=root --discovery-password={{secret}}"),
    Place(f"{_DISCOVER} --discovery-endpoints=http://root:{{secret}}@{{to}}"),
    Place(f"ETCD_DISCOVERY_PASSWORD={{secret}}1 {_DISCOVER} --discovery-password={{secret}}2"),
    Place(f"ETCD_DISCOVERY_ENDPOINTS=http://root:{{secret}}@{{to}} {_DISCOVER} --discovery-endpoints={{to}}"),
    Place(f"{_DISCOVER} --discovery-pasword={{secret}}"),
    Place("serve --config-file={config}"),
    Place("serve --config-file={broken_config}"),
    Place("config show --discovery-token=t --discovery-endpoints=http://root:{secret}@{to}"),
    Place("config show --discovery-token=t --discovery-endpoints={to} --discovery-user=root:{secret}"),
    Place("config show --config-file={config}"),
    Place("gateway start --listen-addr={listen} --endpoints=http://root:{secret}@{to}"),
    Place("grpc-proxy start --listen-addr={listen} --endpoints=http://root:{secret}@{to}"),
    Place(f"{_S3} AWS_ENDPOINT_URL=http://{{to}} backup list s3://bucket --retry-timeout=0"),
    Place(f"{_S3} AWS_ENDPOINT_URL=http://{{to}} snapshot save s3://bucket/file --endpoints={{live}}"),
    Place(f"{_S3} AWS_ENDPOINT_URL=http://key:{{secret}}@{{to}} backup list s3://bucket"),
    Place(f"{_S3} AWS_ENDPOINT_URL=http://{{to}} backup list s3://key:{{secret}}@bucket"),
    Place(f"{_S3} AWS_ENDPOINT_URL=http://{{to}} snapshot save s3://key:{{secret}}@bucket/file --endpoints={{live}}"),
    # A private key, or its file, in the wrong place
    Place("backup list {new} --identity={age_key}"),
    Place("backup list {new} --identity={certs}/root.key"),
    Place("backup run {new} --recipient={age_key} --endpoints={to}"),
    Place("get k --endpoints={to} --cacert={certs}/root.key"),
    Place("get k --endpoints={to} --cert={certs}/root.key --key={certs}/root.pem"),
    Place("get k --endpoints={to} --cert={certs}/root.pem --key={certs}/app.key"),
    Place("serve --config-file={certs}/root.key"),
    Place(f"serve {_MEMBER} --auth-token=jwt,sign-method=RS256,priv-key={{certs}}/root.key"),
]

_LOGIN = "--user=root:{secret}"
ASKS_FOR_TLS = [
    f"get k {_LOGIN} --endpoints=https://{{to}}",
    f"get k {_LOGIN} --endpoints={{to}} --cacert={{certs}}/ca.pem",
    f"get k {_LOGIN} --endpoints={{to}} --cert={{certs}}/root.pem --key={{certs}}/root.key",
    f"get k {_LOGIN} --endpoints={{to}} --insecure-skip-tls-verify",
    f"get k {_LOGIN} --endpoints={{to}} --insecure-transport=false",
    f"ETCDCTL_CACERT={{certs}}/ca.pem endpoint status {_LOGIN} --endpoints={{to}}",
    "make-mirror {to} --endpoints={live} --dest-user=root:{secret} --dest-cacert={certs}/ca.pem",
    "make-mirror {to} --endpoints={live} --dest-user=root:{secret} --dest-insecure-transport=false",
    f"{_STANDBY} --source-endpoints={{to}} --source-user=root:{{secret}} --source-cacert={{certs}}/ca.pem",
    f"{_STANDBY} --source-endpoints={{to}} --source-user=root:{{secret}} --insecure-transport=false",
    f"join {{to}} {_MEMBER} {_LOGIN} --cacert={{certs}}/ca.pem",
    f"join {{to}} {_MEMBER} {_LOGIN} --insecure-skip-tls-verify",
    *(
        f"{_DISCOVER} --discovery-endpoints={{to}} --discovery-user=root:{{secret}} --discovery-{flag}"
        for flag in (
            "cacert={certs}/ca.pem",
            "cert={certs}/root.pem --discovery-key={certs}/root.key",
            "insecure-transport=false",
            "insecure-skip-tls-verify",
        )
    ),
    "grpc-proxy start --listen-addr={listen} --endpoints={to} --cacert={certs}/ca.pem",
    "grpc-proxy start --listen-addr={listen} --endpoints={to} --insecure-skip-tls-verify",
    f"{_S3} AWS_ENDPOINT_URL=https://{{to}} backup list s3://bucket --retry-timeout=0",
]


class Scene(NamedTuple):
    secured: Cluster
    """It requires a login, but has no TLS, so a command that falls back to clear text reaches it."""
    live: Cluster

    def start(self, place: Place, *, to: str, folder: Path) -> tuple[Process, list[str]]:
        """Return the command, and the secrets that it was given."""
        workshop, listen = self.live.workshop, new_port()
        new_key(folder / "age")
        age_key = (folder / "age").read_text().split()[-1]
        values = {"secret": MARKER, "to": to, "live": self.live.endpoints, "certs": workshop.certificates}
        values |= {"peer": self.live.new_url(), "client": self.live.new_url(), "listen": f"127.0.0.1:{listen}"}
        values |= {"new": folder / "new", "age_key": age_key, "config": "good.yaml", "broken_config": "bad.yaml"}
        settings = [word.removeprefix("--").replace("=", ": ", 1) for word in _MEMBER.format(**values).split()]
        settings += ["discovery-token: t", f"discovery-endpoints: {to}", "discovery-user: root"]
        settings.append("discovery-request-timeout: 200ms")
        (folder / "good.yaml").write_text("\n".join([*settings, f"discovery-password: {MARKER}"]))
        (folder / "bad.yaml").write_text("\n".join([*settings, f"discovery-password: *{MARKER}: ["]))
        words = shlex.split(place.line.format(**values))
        variables = {"ETCDCTL_COMMAND_TIMEOUT": "200ms"}
        while re.match(r"[A-Z_]+=", words[0]):
            variables.update([words.pop(0).split("=", 1)])
        process = workshop.start(*words, cwd=folder, variables=variables, stdin=place.stdin)
        if words[0] == "grpc-proxy" and process.until(lambda: process.has_exited() or PROXY_READY in process.stderr):
            self.live.start("get", "k", f"--user=root:{MARKER}", f"--endpoints=127.0.0.1:{listen}")
        return process, [MARKER, b64encode(f"root:{MARKER}".encode()).decode(), age_key, *key_lines(workshop)]


@pytest.fixture(scope="module")
def scene(workshop: Workshop) -> Iterator[Scene]:
    with workshop.cluster(Setup(login="password")) as secured, workshop.cluster(Setup()) as live:
        yield Scene(secured, live)


@pytest.mark.parametrize("place", PLACES, ids=lambda place: place.line.replace(_MEMBER, "...").replace(_S3, "..."))
def test_a_failing_command_does_not_print_its_secret(scene: Scene, place: Place, tmp_path: Path) -> None:
    for name, url in (("rejected", scene.secured.endpoints), ("unreachable", scene.secured.broken_url)):
        (folder := tmp_path / name).mkdir()
        with scene.live.workshop.launcher.scope():
            process, secrets = scene.start(place, to=url.removeprefix("http://"), folder=folder)
            # `join` retries an unreachable cluster for a long time, and discovery retries everything.
            sign = "requesting to join" if name == "unreachable" and "join" in process.words else "discovery failed"
            process.until(lambda: process.has_exited() or sign in process.stderr)  # noqa: B023
        assert process.output, str(process)
        assert "Traceback" not in process.output, str(process)
        assert_absent(secrets, {name: process.output.encode()})


@pytest.mark.parametrize("line", ASKS_FOR_TLS, ids=lambda line: line.replace(_MEMBER, "...").replace(_S3, "..."))
def test_a_command_that_asks_for_tls_sends_no_clear_text(scene: Scene, line: str, tmp_path: Path) -> None:
    port = new_port()
    with link(port, port_of(scene.secured.endpoints)) as traffic, scene.live.workshop.launcher.scope():
        process, secrets = scene.start(
            Place(f"ETCDCTL_COMMAND_TIMEOUT=1m {line}"), to=f"127.0.0.1:{port}", folder=tmp_path
        )
        # Two connections, of two directions each, would show a fallback after the failed handshake.
        process.until(lambda: process.has_exited() or sum(map(bool, traffic)) > 4)
    assert traffic[0].startswith(_TLS_HANDSHAKE) or traffic[1].startswith(_TLS_HANDSHAKE), str(process)
    assert_absent(secrets, {"wire": b"".join(traffic), "output": process.output.encode()})


def test_every_option_that_takes_a_secret_has_a_place() -> None:
    options = {flag for command in all_commands().values() for one in command.params for flag in one.opts}
    options.remove("--no-password")
    wanted = {flag for flag in options if re.fullmatch(r"--.*(password|user|endpoints|jwt-token|identity)", flag)}
    assert wanted - {flag for place in PLACES for flag in re.findall(r"--[\w-]+", place.line)} == set()


# -- the library


@pytest.mark.parametrize("transport", ["grpc", "json"])
def test_the_client_keeps_a_password_out_of_errors_logs_and_clear_text(
    scene: Scene, transport: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG")
    port, tls = new_port(), Tls(ca=scene.live.workshop.certificates / "ca.pem")
    rejecting, texts = scene.secured.endpoints.removeprefix("http://"), []
    with link(port, port_of(rejecting)) as traffic:
        for endpoint, options in (
            (rejecting, {"credentials": ("root", MARKER)}),
            (f"http://root:{MARKER}@{rejecting}", {}),
            (scene.secured.broken_url.replace("//", f"//root:{MARKER}@"), {}),
            (f"127.0.0.1:{port}", {"credentials": ("root", MARKER), "tls": tls}),
        ):
            with blocking.connect(endpoint, retry_seconds=0, transport=transport, **options) as client:
                with pytest.raises(EtcdError) as raised:
                    client.get("k")
                texts += [repr(client), repr(raised.value), *traceback.format_exception(raised.value)]
    assert any(one.startswith(_TLS_HANDSHAKE) for one in traffic)
    assert_absent([MARKER], {"errors": "".join(texts).encode(), "log": caplog.text.encode(), "wire": b"".join(traffic)})
