"""Runs etcd's or trioetcd's gRPC proxy as a subprocess."""

from collections.abc import Sequence
from dataclasses import replace

from tests.harness.servers import Server, free_ports


def proxy_for(server: Server, program: Sequence[str], name: str) -> Server:
    """Configure a gRPC proxy in front of a member or another proxy, without starting it."""
    (port,) = free_ports(1)
    addresses = [f"--{flag}=127.0.0.1:{port}" for flag in ("listen-addr", "advertise-client-url")]
    command = [*program, "grpc-proxy", "start", f"--endpoints={server.client_url}", *addresses]
    return replace(server, command=command, client_port=port, log_path=server.directory / f"{name}.log", process=None)
