"""The parts of a container runtime that tests need: other users, private mounts, and a private network with DNS.

All of it requires root. Nothing here has a route to, or changes anything in, the machine's own namespaces.
"""

import ctypes
import os
import shlex
import socket
import socketserver
import stat
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset

from tests.harness.servers import REPOSITORY
from tests.harness.tiers import Unavailable, require, require_root

_CLONE_NEWNET = 0x4000_0000
NEAR_ADDRESS = "10.77.1.2"
"""The address of the block's own end of a `limited_link`."""


def require_namespaces() -> None:
    require_root()
    command = [require("unshare"), "--mount", "--net", require("setpriv"), "--reuid=65532", "true"]
    if subprocess.run(command, capture_output=True, check=False).returncode:
        raise Unavailable("creating namespaces and changing the user require root")


def as_user(uid: int, gid: int, *, volume: tuple[Path, str], files: Mapping[str, Path] = {}) -> list[str]:
    """Return a command prefix that drops all privileges, in a private mount namespace.

    `volume` is a directory and its mount point, which must be in /var/lib. `files` replaces existing files.
    """
    require_namespaces()
    code = sorted({REPOSITORY, Path(sys.prefix), Path(sys.base_prefix)})
    # The code may be below a directory that only root can enter. Such a directory is replaced with an open one.
    closed = {parent for path in code for parent in path.parents if not parent.stat().st_mode & stat.S_IXOTH}
    moved = [(path, str(path)) for path in code if closed.intersection(path.parents)] + [volume]
    steps = [["mount", "--bind", source, target] for target, source in files.items()]
    steps.append(["mount", "-t", "tmpfs", "none", "/run"])
    for number, (source, _) in enumerate(moved):
        steps.append(["mount", "--bind", "-o", "X-mount.mkdir", source, f"/run/{number}"])
    steps += [["mount", "-t", "tmpfs", "-o", "X-mount.mkdir", "none", one] for one in (*sorted(closed), "/var/lib")]
    for number, (_, target) in enumerate(moved):
        steps.append(["mount", "--bind", "-o", "X-mount.mkdir", f"/run/{number}", target])
    script = " && ".join([*(shlex.join(map(str, step)) for step in steps), 'exec "$@"'])
    user = ["setpriv", f"--reuid={uid}", f"--regid={gid}", "--clear-groups", "--no-new-privs"]
    return ["unshare", "--mount", "--propagation=private", "sh", "-c", script, "sh", *user]


@contextmanager
def _new_network_namespace() -> Iterator[None]:
    """Move this thread, and the processes and sockets that it creates, into an empty network namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/proc/thread-self/ns/net").open("rb") as previous:
        if libc.unshare(_CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "unshare failed")
        try:
            _ip("link set lo up")
            yield
        finally:
            if libc.setns(previous.fileno(), _CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "setns failed")


@contextmanager
def network_of(pid: int) -> Iterator[None]:
    """Move this thread into the network namespace of a process that the test started."""
    with _new_network_namespace(), Path(f"/proc/{pid}/ns/net").open("rb") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "setns failed")
        yield


def _ip(*commands: str, prefix: tuple[str, ...] = ()) -> None:
    subprocess.run([*prefix, require("ip"), "-batch", "-"], input="\n".join(commands), text=True, check=True)


def _other_namespace(stack: ExitStack) -> tuple[str, tuple[str, ...]]:
    """Create a network namespace that lasts as long as `stack`. Return its path, and the prefix that enters it."""
    with _new_network_namespace():
        namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    stack.callback(os.close, namespace)
    path = f"/proc/{os.getpid()}/fd/{namespace}"
    return path, (require("nsenter"), f"--net={path}")


class PodNetwork:
    """A bridge on 10.244.0.0/24 with a name server. `records` maps absolute names to addresses."""

    NAME_SERVER = "10.244.0.1"
    DEAD_NAME_SERVER = "10.244.0.2"
    """Receives queries and never responds."""

    def __init__(self, stack: ExitStack) -> None:
        self.records: dict[str, str] = {}
        self._stack = stack
        _ip(
            "link add pods type bridge",
            *(f"address add {one}/24 dev pods" for one in (self.NAME_SERVER, self.DEAD_NAME_SERVER)),
            "link set pods up",
        )
        stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((self.DEAD_NAME_SERVER, 53))
        server = stack.enter_context(socketserver.UDPServer((self.NAME_SERVER, 53), self._respond))
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)

    def _respond(self, request: tuple[bytes, socket.socket], client: tuple[str, int], _server: object) -> None:
        query = dns.message.from_wire(request[0])
        response, (question,) = dns.message.make_response(query, recursion_available=True), query.question
        if (address := self.records.get(question.name.to_text())) is None:
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif question.rdtype == dns.rdatatype.A:
            response.answer.append(dns.rrset.from_text(question.name, 30, "IN", "A", address))
        request[1].sendto(response.to_wire(), client)

    def attach(self, address: str) -> tuple[str, ...]:
        """Create a network namespace with this address, and return the command prefix that enters it."""
        path, enter = _other_namespace(self._stack)
        _ip(f"link add {address} master pods up type veth peer name eth0 netns {path}")
        _ip(f"address add {address}/24 dev eth0", "link set eth0 up", prefix=enter)
        return enter

    def detach(self, address: str) -> None:
        """Remove an address, so that packets to it are lost."""
        _ip(f"link delete {address}")


@contextmanager
def pod_network() -> Iterator[PodNetwork]:
    """Run the block on a new `PodNetwork`, in the role of a node."""
    require_namespaces()
    with _new_network_namespace(), ExitStack() as stack:
        yield PodNetwork(stack)


@contextmanager
def limited_link(mbit: int, queue_ms: int) -> Iterator[tuple[str, ...]]:
    """Run the block at one end of a link, and yield the command prefix that enters the other end.

    The limits are on a router between them. On its own interface, a sender would be slowed without any packet loss.
    """
    require_namespaces()
    limit = ["root", "tbf", "rate", f"{mbit}mbit", "burst", str(max(6000, 500 * mbit)), "latency", f"{queue_ms}ms"]
    with _new_network_namespace(), ExitStack() as stack:
        (router_path, router), (_, far) = _other_namespace(stack), _other_namespace(stack)
        subprocess.run([*router, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"], check=True)
        for name, address, host in (("near", NEAR_ADDRESS, ()), ("far", "10.77.2.2", far)):
            gateway = f"{address.rpartition('.')[0]}.1"
            _ip(f"link add eth0 up type veth peer name {name} netns {router_path}", prefix=host)
            _ip(f"address add {gateway}/24 dev {name}", f"link set {name} up", prefix=router)
            _ip(f"address add {address}/24 dev eth0", f"route add 10.77.0.0/16 via {gateway}", prefix=host)
            command = [*router, require("tc"), "qdisc", "add", "dev", name, *limit]
            if (done := subprocess.run(command, capture_output=True, text=True, check=False)).returncode:
                raise Unavailable(f"the kernel cannot limit a link with tbf: {done.stderr.strip()}")
        yield far


@contextmanager
def loopback_network() -> Iterator[None]:
    """Run the block in a namespace whose only interface is `lo`, so that it can use well-known ports."""
    require_namespaces()
    with _new_network_namespace():
        yield


@contextmanager
def link_local_network(address: str) -> Iterator[None]:
    """Run the block in a namespace whose only interface, `lo`, also has this IPv6 address."""
    require_namespaces()
    with _new_network_namespace():
        _ip(f"address replace {address}/128 dev lo nodad")
        yield
