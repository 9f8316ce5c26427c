"""The supported setups, and a real cluster in any of them. tests/DESIGN.md lists the same setups."""

import re
import secrets
import socket
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Literal

import trio

from tests.harness.proxies import proxy_for
from tests.harness.servers import command_of, lone_member, running
from tests.setups.launcher import PATIENCE_SECONDS, Launcher, Process, eventually
from tests.setups.link import link
from tests.setups.ports import new_port
from trioetcd.api import messages as m
from trioetcd.client import Tls, blocking
from trioetcd.tools.pages import fetch_page

PREFIX = "app/"
"""The keys that the user without the root role may use."""
PROXY_READY = "ready to proxy client requests"
OLD_KEY = "app/from-before"
"""A key of the data that was imported, restored or moved."""


@dataclass(frozen=True, kw_only=True)
class Setup:
    tls: Literal["", "server", "mutual"] = ""
    login: Literal["", "certificate", "password"] = ""
    user: str = "root"
    has_password_in_url: bool = False
    has_jwt: bool = False
    address: Literal["ipv4", "ipv6", "unix"] = "ipv4"
    endpoint: Literal["leader", "follower", "learner"] = "leader"
    port: Literal["shared", "grpc", "http"] = "shared"
    """With a separate HTTP port, the one that clients use."""
    front: Literal["", "gateway", "grpc-proxy", "slow link"] = ""
    is_proxy_from_etcd: bool = False
    has_broken_url: bool = False
    wal: Literal["", "outside", "inside"] = ""
    origin: Literal["", "imported", "restored", "moved"] = ""
    flags: tuple[str, ...] = ()

    def alone(self) -> Setup:
        """Return the setup with a single member, and nothing in front of it."""
        return replace(self, endpoint="leader", front="", origin="")


SETUPS = {
    # How clients connect and how a member stores its data affect different commands, so one cluster tests both.
    "slow-link": Setup(front="slow link", flags=("--quota-backend-bytes=-1",)),
    "tls-ipv6": Setup(tls="server", address="ipv6", wal="outside"),
    "certificate-user": Setup(tls="mutual", login="certificate", origin="imported"),
    "jwt": Setup(tls="mutual", login="password", has_jwt=True),
    "not-root": Setup(login="password", user="app"),
    "follower": Setup(endpoint="follower", login="password"),
    "learner": Setup(endpoint="learner"),
    "grpc-port": Setup(port="grpc", origin="moved"),
    "http-port": Setup(port="http", login="password"),
    "unix": Setup(address="unix", wal="inside"),
    "broken-url": Setup(has_broken_url=True, origin="restored"),
    "gateway": Setup(front="gateway", tls="mutual", login="certificate"),
    "grpc-proxy": Setup(front="grpc-proxy", login="password"),
    "etcd-proxy": Setup(front="grpc-proxy", is_proxy_from_etcd=True),  # with auth, it renews no lease
}

_COMMON_FLAGS = (
    "--bcrypt-cost=4",
    "--election-timeout=10000",  # a busy machine must not change which member leads
    "--strict-reconfig-check=false",  # it refuses changes until every member has been connected for 5 s
    "--max-learners=3",
    "--busy-poll=false",
    "--unsafe-no-fsync",
)


class Workshop:
    """The launcher, and the files that all clusters share."""

    def __init__(self, launcher: Launcher, folder: Path) -> None:
        self.launcher = launcher
        self.folder = folder
        self.passwords = {user: f"{user}-{secrets.token_hex(8)}" for user in ("root", "app")}

    def start(self, *words: object, **options: Any) -> Process:
        return self.launcher.start(words, **{"cwd": self.folder, **options})

    @cached_property
    def certificates(self) -> Path:
        for words in ("ca", "member 127.0.0.1 ::1 localhost --name=member", "client root", "client app"):
            self.start("cert", *words.split(), "--dir=certs").succeed()
        self.start("cert", "client", "", "--name=proxy", "--dir=certs").succeed()
        return self.folder / "certs"

    @cached_property
    def etcd_directory(self) -> Path:
        etcd = lone_member("etcd", self.folder / "etcd")
        with running(etcd), blocking.connect(etcd.client_url) as client:
            client.put(OLD_KEY, "old")
        return etcd.data_dir

    @cached_property
    def snapshot(self) -> Path:
        with self.cluster(Setup()) as cluster:
            cluster.admin.put(OLD_KEY, "old")
            cluster.start("snapshot", "save", self.folder / "old.snap").succeed()
        return self.folder / "old.snap"

    @contextmanager
    def cluster(self, setup: Setup, *, create: Sequence[object] = ()) -> Iterator[Cluster]:
        """Run a cluster. `create` is a command that writes its first data directory, including any users."""
        with ExitStack() as stack:
            # The path of a Unix socket must be short.
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="setup-")))
            stack.enter_context(self.launcher.scope())
            cluster = Cluster(self, setup, folder, stack)
            cluster.begin(create)
            yield cluster


@dataclass
class Member:
    name: str
    peer_url: str
    url: str
    """The URL that serves gRPC."""
    http_url: str
    data_dir: Path
    wal_dir: Path | None
    flags: list[str]
    process: Process = field(init=False)

    @property
    def wal_flags(self) -> list[str]:
        return [f"--wal-dir={self.wal_dir}"] if self.wal_dir else []

    @property
    def directory_flags(self) -> list[str]:
        """The flags that `serve` shares with the commands that create a data directory."""
        own = [f"--name={self.name}", f"--initial-advertise-peer-urls={self.peer_url}", f"--data-dir={self.data_dir}"]
        return [*own, *self.wal_flags]

    @property
    def all_flags(self) -> list[str]:
        return [*self.directory_flags, *self.flags]


class Cluster:
    """`endpoints` and `variables` connect as the setup does. `admin` is root, and connects directly to the leader."""

    def __init__(self, workshop: Workshop, setup: Setup, folder: Path, stack: ExitStack) -> None:
        self.workshop = workshop
        self.setup = setup
        self.folder = folder
        self._stack = stack
        # Members sort their URLs, so this port is chosen first. It stays bound, so that no other test listens on it.
        port = new_port()
        stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
        self.broken_url = f"http://127.0.0.1:{port}"
        self.leader = self.member = self.new_member("m1")
        """`member` is the one behind `endpoints`."""
        self.endpoints = ""
        self.traffic: list[bytearray] = []
        """The bytes that have passed the slow link."""
        self.admin = stack.enter_context(self.client_of(self.leader))

    def begin(self, create: Sequence[object]) -> None:
        setup, leader = self.setup, self.leader
        if first := create or self._origin_command():
            self.workshop.start(*first, *leader.directory_flags).succeed()
        self.serve(leader)
        if setup.origin == "moved":
            if not create:
                self.admin.put(OLD_KEY, "old")
            leader.process.stop().succeed()
            leader.data_dir = leader.data_dir.rename(self.folder / "moved to here")
            self.serve(leader)
        if setup.login and not create:
            self._enable_auth()
        if setup.endpoint != "leader":
            self.member = self._add_member(is_learner=setup.endpoint == "learner")
        url = self._front(self.member.http_url if setup.port == "http" else self.member.url)
        if setup.has_password_in_url:
            url = url.replace("//", f"//{setup.user}:{self.workshop.passwords[setup.user]}@")
        self.endpoints = self._after_broken_url(url)

    # -- connecting

    def client_options(self, user: str = "") -> dict[str, Any]:
        """Return the arguments of `connect` for `user`, or for the setup's user."""
        found = self.variables(user)
        files = {
            name: found.get(f"ETCDCTL_{flag}") for name, flag in (("ca", "CACERT"), ("cert", "CERT"), ("key", "KEY"))
        }
        return {
            "tls": Tls(**files) if self.setup.tls else None,
            "credentials": tuple(found["ETCDCTL_USER"].split(":")) if "ETCDCTL_USER" in found else None,
            "dial_seconds": PATIENCE_SECONDS,
        }

    def variables(self, user: str = "") -> dict[str, str]:
        user, setup = user or self.setup.user, self.setup
        found = {"COMMAND_TIMEOUT": f"{PATIENCE_SECONDS}s", "DIAL_TIMEOUT": f"{PATIENCE_SECONDS}s"}
        if setup.tls:
            found["CACERT"] = self.workshop.certificates / "ca.pem"
        if setup.tls == "mutual":
            stem = self.workshop.certificates / (user if setup.login == "certificate" else "app")
            found |= {"CERT": f"{stem}.pem", "KEY": f"{stem}.key"}
        if setup.login == "password":
            found["USER"] = f"{user}:{self.workshop.passwords[user]}"
        return {f"ETCDCTL_{name}": str(value) for name, value in found.items()}

    def client_of(self, member: Member) -> blocking.Client:
        return blocking.connect(member.url, **self.client_options("root"))

    def proxy_tls_flags(self) -> list[str]:
        """Return the flags with which a gRPC proxy connects to the members."""
        if not self.setup.tls:
            return []
        folder = self.workshop.certificates
        return [f"--cacert={folder}/ca.pem", f"--cert={folder}/proxy.pem", f"--key={folder}/proxy.key"]

    def start(
        self, *words: object, as_admin: bool = False, source: Cluster | None = None, stdin: str = "", **variables: str
    ) -> Process:
        """Start a command with the connection settings in its environment. `source` is that of a standby.

        The word ENDPOINTS stands for the endpoints, and ENDPOINT for one of them that works.
        """
        own = self.variables("root" if as_admin else "")
        if self.setup.has_password_in_url and not as_admin:
            del own["ETCDCTL_USER"]
        for name, cluster in (("ETCDCTL_ENDPOINTS", self), ("ETCDCTL_SOURCE_ENDPOINTS", source)):
            if cluster is not None:
                own[name] = cluster.leader.url if as_admin else cluster.endpoints
        named = {"ENDPOINTS": own["ETCDCTL_ENDPOINTS"], "ENDPOINT": own["ETCDCTL_ENDPOINTS"].split(",")[-1]}
        words = tuple(named.get(str(word), word) for word in words)
        return self.workshop.start(*words, cwd=self.folder, variables=own | variables, stdin=stdin)

    # -- members

    def new_url(self) -> str:
        port, secure = new_port(), "s" if self.setup.tls else ""
        if self.setup.address == "unix":
            return f"unix{secure}://{self.folder}/{port}.sock"
        return f"http{secure}://{'[::1]' if self.setup.address == 'ipv6' else '127.0.0.1'}:{port}"

    def new_member(self, name: str) -> Member:
        """Configure a member without starting it."""
        setup, peer_url, url = self.setup, self.new_url(), self.new_url()
        if setup.address == "unix":  # `member add` needs a host and a port, which name a file in the working directory
            peer_url = f"unix://peer:{new_port()}"
        http_url = url if setup.port == "shared" else self.new_url()
        flags = [f"--listen-peer-urls={peer_url}", f"--listen-client-urls={url}", *_COMMON_FLAGS, *setup.flags]
        flags.append(f"--advertise-client-urls={self._after_broken_url(url)}")
        if setup.port != "shared":
            flags.append(f"--listen-client-http-urls={http_url}")
        if setup.tls:
            stem, ca = self.workshop.certificates / "member", self.workshop.certificates / "ca.pem"
            flags += (f"--{side}cert-file={stem}.pem" for side in ("", "peer-"))
            flags += (f"--{side}key-file={stem}.key" for side in ("", "peer-"))
            flags.append(f"--peer-trusted-ca-file={ca}")
            flags += [f"--trusted-ca-file={ca}", "--client-cert-auth"] if setup.tls == "mutual" else []
        if setup.has_jwt:
            flags.append(f"--auth-token=jwt,sign-method=ES256,priv-key={self.workshop.certificates}/member.key")
        data_dir = self.folder / name
        wal_dir = {"": None, "outside": self.folder / f"{name} wal", "inside": data_dir / "log"}[setup.wal]
        return Member(name, peer_url, url, http_url, data_dir, wal_dir, flags)

    def serve(self, member: Member, *flags: str, **options: Any) -> None:
        member.process = self.workshop.start("serve", *member.all_flags, *flags, cwd=self.folder, **options)
        member.process.expect("ready to serve client requests")

    def wait_caught_up(self, member: Member) -> None:
        """Read the applied index from the metrics, because nobody can log in at a learner."""
        index, name = self.admin.status().raftIndex, r"(?m)^etcd_server_proposals_applied_total (.*)"
        member.process.until(lambda: float(re.findall(name, self.page(member.http_url, "/metrics"))[0]) >= index)

    def page(self, url: str, path: str) -> str:
        fetch = partial(fetch_page, self.client_options()["tls"], url, path, seconds=PATIENCE_SECONDS)
        response = trio.run(fetch)
        assert response.status == 200, response
        return response.body.decode()

    def listed(self, member: Member) -> m.Member | None:
        return next((one for one in self.admin.member_list().members if member.peer_url in one.peerURLs), None)

    def _add_member(self, *, is_learner: bool) -> Member:
        new = self.new_member("m2")
        added = self.admin.call(m.MemberAddRequest(peerURLs=[new.peer_url], isLearner=True)).member
        both = ",".join(f"{one.name}={one.peer_url}" for one in (self.leader, new))
        self.serve(new, f"--initial-cluster={both}", "--initial-cluster-state=existing")
        self.wait_caught_up(new)
        if not is_learner:
            self.admin.call(m.MemberPromoteRequest(ID=added.ID))
        return new

    def _origin_command(self) -> Sequence[object]:
        if self.setup.origin == "imported":
            return ["utl", "import", self.workshop.etcd_directory]
        if self.setup.origin == "restored":
            return ["snapshot", "restore", self.workshop.snapshot, "--bump-revision=5000000000", "--mark-compacted"]
        return []

    def _enable_auth(self) -> None:
        with blocking.connect(self.leader.url, **self.client_options("root") | {"credentials": None}) as client:
            permission = m.Permission(m.PermissionType.READWRITE, PREFIX.encode(), b"app0")
            for user, password in self.workshop.passwords.items():
                client.call(m.AuthRoleAddRequest(name=user))
                if self.setup.login == "password":
                    client.call(m.AuthUserAddRequest(name=user, password=password))
                else:
                    client.call(m.AuthUserAddRequest(name=user, options=m.UserAddOptions(no_password=True)))
                client.call(m.AuthUserGrantRoleRequest(user=user, role=user))
            client.call(m.AuthRoleGrantPermissionRequest(name="app", perm=permission))
            client.call(m.AuthEnableRequest())

    def _after_broken_url(self, url: str) -> str:
        return f"{self.broken_url},{url}" if self.setup.has_broken_url else url

    def _front(self, url: str) -> str:
        if not self.setup.front:
            return url
        if self.setup.is_proxy_from_etcd:
            return self._etcd_proxy(url)
        front = self.new_url()
        if self.setup.front == "slow link":
            self.traffic = self._stack.enter_context(link(port_of(front), port_of(url), delay_seconds=0.01))
        else:
            listen = f"--listen-addr=127.0.0.1:{port_of(front)}"
            self.workshop.start(self.setup.front, "start", f"--endpoints={url}", listen).expect(PROXY_READY)
        return front

    def _etcd_proxy(self, url: str) -> str:
        """Wait for its log instead of `/health`, which fails in front of a standby."""
        member = replace(lone_member("trioetcd", self.folder), client_port=port_of(url))
        proxy = proxy_for(member, command_of("newest-etcd"), "proxy")
        proxy.spawn()
        self._stack.callback(proxy.kill)
        eventually(lambda: "listening for gRPC proxy client requests" in proxy.log_tail(100), proxy.log_tail)
        return proxy.client_url


def port_of(url: str) -> int:
    return int(url.rpartition(":")[2])
