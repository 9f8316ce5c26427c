"""A real kube-apiserver on loopback that stores its data in a test cluster."""

import contextlib
import http.client
import json
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Self

from tests.harness.calls import wait_for
from tests.harness.certificates import Certificates
from tests.harness.installs import kube_apiserver
from tests.harness.servers import Server, ServerError, free_ports, http_connection

START_SECONDS_MAX = 180.0
RESPONSE_SECONDS_MAX = 90.0


class KubeApiServer:
    """Runs kube-apiserver for the duration of a `with` block.

    The same `certificates` secure the API and the connections to the members. Any client they identify is authorized.
    """

    def __init__(self, members: Sequence[Server], certificates: Certificates, folder: Path) -> None:
        (port,) = free_ports(1)
        self.address = ("127.0.0.1", port)
        self.log_path = folder / "kube-apiserver.log"
        self._tls = certificates.context
        flags = {
            "etcd-servers": ",".join(member.client_url for member in members),
            "etcd-cafile": certificates.ca,
            "etcd-certfile": certificates.certificate,
            "etcd-keyfile": certificates.key,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",  # The other types reject a loopback address.
            "secure-port": port,
            "cert-dir": folder,
            "tls-cert-file": certificates.member_certificate,
            "tls-private-key-file": certificates.member_key,
            "client-ca-file": certificates.ca,
            "authorization-mode": "AlwaysAllow",
            "anonymous-auth": "false",
            "service-account-issuer": f"https://127.0.0.1:{port}",
            "service-account-key-file": certificates.member_certificate,
            "service-account-signing-key-file": certificates.member_key,
        }
        self._command = [kube_apiserver(), *(f"--{name}={value}" for name, value in flags.items())]
        # Kubernetes takes the user name from the common name, which the client certificate may lack.
        self._tls.load_cert_chain(certificates.member_certificate, certificates.member_key)

    def __enter__(self) -> Self:
        with self.log_path.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdout=log, stderr=log)
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            wait_for(
                self._is_ready,
                f"kube-apiserver to be ready (see {self.log_path})",
                seconds_max=START_SECONDS_MAX,
                every=0.5,
            )
            on_failure.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()  # It has no state of its own, and a graceful stop would wait for open watches.
        self._process.wait()

    def request(self, method: str, path: str, body: dict[str, Any] | None = None) -> tuple[int, str]:
        """Return the status code and body of the response. A PATCH body is a JSON merge patch."""
        with self._open(method, path, body) as response:
            return response.status, response.read().decode()

    def watch(self, path: str, resource_version: str) -> Iterator[dict[str, Any]]:
        """Yield the events of one watch request until the server ends it."""
        with self._open("GET", f"{path}?watch=true&resourceVersion={resource_version}") as response:
            if response.status != 200:
                raise ServerError(f"watching {path} returned {response.status}: {response.read()!r}")
            yield from map(json.loads, response)

    def metric(self, name: str) -> float:
        """Return the sum of a metric over all its labels."""
        _, text = self.request("GET", "/metrics")
        values = [float(line.split()[-1]) for line in text.splitlines() if line.startswith((f"{name}{{", f"{name} "))]
        if not values:
            raise ServerError(f"kube-apiserver does not export {name}")
        return sum(values)

    @contextlib.contextmanager
    def _open(self, method: str, path: str, body: dict[str, Any] | None = None) -> Iterator[http.client.HTTPResponse]:
        headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        connection = http_connection(self.address, tls=self._tls, seconds_max=RESPONSE_SECONDS_MAX)
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            with connection.getresponse() as response:
                yield response

    def _is_ready(self) -> bool | None:
        if self._process.poll() is not None:
            raise ServerError(f"kube-apiserver exited during startup:\n{self.log_path.read_text()[-3000:]}")
        try:
            return (
                all(self.request("GET", path)[0] == 200 for path in ("/readyz", "/api/v1/namespaces/default")) or None
            )
        except OSError:  # It is not listening yet.
            return None
