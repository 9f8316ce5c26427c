"""Floods stepped members, and counts the work that they do during each call of a light client."""

from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from bench.floods.connections import Call, Connection, GrpcConnection, JsonConnection, Poller
from bench.floods.traffic import GET, Flood, Traffic
from tests.bench.stepped import SteppedMembers
from tests.harness.certificates import Certificates
from tests.harness.servers import cluster_of
from trioetcd.api import messages as m

PROTOCOLS: Final = {"grpc": GrpcConnection, "json": JsonConnection}
_RAMP_ITERATIONS: Final = 30
_TXN_RAMP_ITERATIONS: Final = 100  # only a few start in each, so they need longer to fill the window


class Wait(NamedTuple):
    """The work of the average member during one call.

    Slices, password checks and handshakes do most of their work in C, so they have their own counts. An iteration
    runs at most one slice of a request.
    """

    function_calls: int
    iterations: int
    password_checks: int
    handshake_steps: int

    @classmethod
    def of(cls, calls: Counter[str], members: int) -> Wait:
        checks = sum(count for name, count in calls.items() if "checkpw" in name)
        steps = sum(count for name, count in calls.items() if name.startswith("<") and "do_handshake" in name)
        return cls(calls.total() // members, calls["SteppedMembers._iterate"], checks, steps)


class Cluster:
    """`ports` are the plaintext client ports, the leader's first."""

    def __init__(self, members: SteppedMembers, poller: Poller, ports: list[int], tls_port: int) -> None:
        self._members, self._poller, self._tls_port = members, poller, tls_port
        self.traffic = Traffic(poller, self.step)
        self.traffic.prepare(ports[0])
        self.ports = sorted(ports, key=self._is_follower) if len(ports) > 1 else ports
        with closing(self.open_light("grpc", GET)) as light, members.counting() as calls:
            self.traffic.complete(light)
        assert calls["LeanSocketStream._serve"], "the member must read its sockets inline, as it does in production"

    def _is_follower(self, port: int) -> bool:
        status = self.traffic.post(self.traffic.heavy(port), Call(m.StatusRequest()))
        return status["leader"] != status["header"]["member_id"]

    def step(self, _urgent: Connection | None = None) -> None:
        self._members.step()
        self._poller.serve(0)

    def open_light(self, protocol: str, call: Call, *, is_tls: bool = False) -> Connection:
        target = self.traffic.light(self._tls_port if is_tls else self.ports[0])
        return self.traffic.open(PROTOCOLS[protocol], target, call, is_tls=is_tls)

    def flood(self, kind: type[Connection], flood: Flood, *, size: int, connections: int) -> list[Connection]:
        """Start a flood at the last member, and let it build up."""
        target = self.traffic.heavy(self._tls_port if flood.needs_handshakes else self.ports[-1])
        heavy = self.traffic.start(kind, target, flood, size=size, connections=connections)
        for _ in range(_TXN_RAMP_ITERATIONS if isinstance(flood.call.request, m.TxnRequest) else _RAMP_ITERATIONS):
            self.step()
        return heavy

    def wait_for_success(self, heavy: list[Connection]) -> None:
        """Show that a flood is real work, and not only errors."""
        while not any(connection.succeeded for connection in heavy):
            self.step()

    def count_wait(self, light: Connection) -> Wait:
        with self._members.counting() as calls:
            self.traffic.complete(light)
        assert not light.failed, "the light client was refused"
        return Wait.of(calls, len(self.ports))


@contextmanager
def stepped_cluster(folder: Path, members: int = 1) -> Iterator[Cluster]:
    servers = cluster_of("trioetcd", folder, count=members, extra=["--bcrypt-cost=4", "--unsafe-no-fsync"])
    tls_port = Certificates(folder).add_tls_port(servers[0])
    stepped = SteppedMembers(servers)
    with closing(Poller()) as poller, stepped.running():
        yield Cluster(stepped, poller, [server.client_port for server in servers], tls_port)
