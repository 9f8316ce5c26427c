"""A real S3 server (SeaweedFS) on loopback, and a relay that makes it slow or unreachable.

Clients always get an explicit endpoint and static credentials. Without them, they would contact AWS and the instance
metadata address.
"""

import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from hashlib import sha256
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer

import pyrage
from obstore.exceptions import BaseError
from obstore.store import S3Store

from tests.harness.calls import wait_for
from tests.harness.certificates import Certificates
from tests.harness.installs import conda_program
from tests.harness.secured import Secured
from tests.harness.servers import ServerError, free_ports

BUCKET = "backups"
ACCESS_KEY, SECRET_KEY = "test-access-key", "test-secret-key"
_PARTS = ("master", "volume", "filer", "s3")


def client_environment(endpoint: str, base: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return an environment with `endpoint` instead of any AWS or proxy settings."""
    kept = {name: value for name, value in base.items() if not _redirects_clients(name.upper())}
    return kept | {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}


def new_key(path: Path) -> str:
    """Write a private age key to `path`, and return its public key."""
    identity = pyrage.x25519.Identity.generate()
    path.write_text(f"# a comment\n{identity}\n")
    return str(identity.to_public())


def _redirects_clients(name: str) -> bool:
    return name.startswith(("AWS_", "SSL_CERT_")) or name.endswith("_PROXY")


def explicit_client(port: int, *, seconds_max: float, retries: int = 0) -> S3Store:
    """Return a client for `BUCKET` that ignores the endpoint and credentials in the environment."""
    endpoint = f"http://127.0.0.1:{port}"
    return S3Store(
        BUCKET,
        endpoint=endpoint,
        aws_endpoint_url_s3=endpoint,
        access_key_id=ACCESS_KEY,
        secret_access_key=SECRET_KEY,
        client_options={"allow_http": True, "timeout": timedelta(seconds=seconds_max)},
        retry_config={"max_retries": retries},
    )


@contextmanager
def s3_server(folder: Path, certificates: Certificates | Secured | None = None) -> Iterator[int]:
    """Run a server that has `BUCKET`, and yield its port. With `certificates`, that port uses TLS."""
    folder.mkdir(exist_ok=True)
    identity = {
        "name": "test",
        "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
        "actions": ["Admin"],
    }
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"{part}.port{kind}" for part in _PARTS for kind in ("", ".grpc")]
    *others, tls_port = free_ports(len(names) + 1)
    ports = dict(zip(names, others, strict=True))
    flags = {
        **ports,
        "ip": "127.0.0.1",
        "master.telemetry": "false",
        "master.peers": "none",
        "master.volumeSizeLimitMB": 256,
        "volume.max": 32,
        "volume.minFreeSpace": "1MiB",
        "dir": ".",
        "s3": "true",
        "s3.config": "s3.json",
        "s3.port.iceberg": 0,
        "s3.localSocket": "s3.sock",
        "filer.localSocket": "filer.sock",
    }
    if certificates is not None:
        flags |= {
            "s3.port.https": tls_port,
            "s3.cert.file": certificates.member_certificate,
            "s3.key.file": certificates.member_key,
        }
    endpoint = f"http://127.0.0.1:{ports['s3.port']}"
    command = [conda_program("weed"), "server", *(f"-{name}={value}" for name, value in flags.items())]
    with (folder / "weed.log").open("wb") as log:
        process = subprocess.Popen(command, cwd=folder, env=client_environment(endpoint), stdout=log, stderr=log)
    client = explicit_client(ports["s3.port"], seconds_max=5)

    def is_ready() -> bool | None:
        if process.poll() is not None:
            raise ServerError(f"SeaweedFS exited:\n{(folder / 'weed.log').read_text()[-3000:]}")
        try:
            client.put("ready", b"yes")  # an administrator's first write creates the bucket
        except BaseError, FileNotFoundError:
            return None
        return True

    try:
        wait_for(is_ready, f"SeaweedFS to be ready (see {folder})", seconds_max=120, every=0.5)
        yield ports["s3.port"] if certificates is None else tls_port
    finally:
        process.kill()
        process.wait()
        for part in _PARTS:  # these paths cannot be configured
            Path(f"/tmp/seaweedfs-{part}-grpc-{ports[f'{part}.port.grpc']}.sock").unlink(missing_ok=True)


def create_locked_bucket(port: int, name: str) -> None:
    """Create a bucket with Object Lock, whose objects are retained for a day. obstore has no such requests."""
    rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
    body = f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}</ObjectLockConfiguration>"
    url = f"http://127.0.0.1:{port}/{name}"
    for target, data in ((url, ""), (f"{url}?object-lock=", body)):
        command = ["curl", "--silent", "--fail-with-body", "-XPUT", "--aws-sigv4", "aws:amz:us-east-1:s3", target]
        command += ["--user", f"{ACCESS_KEY}:{SECRET_KEY}", "-H", "x-amz-bucket-object-lock-enabled: true"]
        command += ["-H", f"x-amz-content-sha256: {sha256(data.encode()).hexdigest()}", "--data-binary", data]
        command += ["-H", "Content-Type: application/xml"]
        done = subprocess.run(command, capture_output=True, text=True, env=client_environment(url), check=False)
        if done.returncode:
            raise ServerError(f"cannot create a locked bucket: {done.stdout}")


def error_response(status: str, code: str) -> bytes:
    body = f"<Error><Code>{code}</Code></Error>"
    return f"HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


SLOW_DOWN = error_response("503 Service Unavailable", "SlowDown")
NO_RESPONSE = b""


class Relay(ThreadingTCPServer):
    """Forwards connections to a port on loopback, with the faults that its attributes select."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target: int) -> None:
        super().__init__(("127.0.0.1", 0), _Forward)
        self.target = target
        self.endpoint = f"http://127.0.0.1:{self.server_address[1]}"
        self.is_down = False
        self.loses_responses = False
        self.large_uploads = threading.Event()
        """While this is clear, a request is held after its first megabyte."""
        self.large_uploads.set()
        self.upload_bytes_per_second = float("inf")
        self.delay_seconds = 0.0
        self.response_bytes_max = sys.maxsize
        """The connection is closed when a response reaches this size."""
        self.intercept: Callable[[bytes], bytes | None] = lambda _: None
        """Gets the start of each request, and may return a response to send instead of forwarding it."""
        self.requests: list[bytes] = []

    @contextmanager
    def running(self) -> Iterator[Relay]:
        thread = threading.Thread(target=self.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield self
        finally:
            self.large_uploads.set()
            self.shutdown()
            thread.join()
            self.server_close()


class _Forward(BaseRequestHandler):
    server: Relay
    _response_bytes = 0

    def handle(self) -> None:
        with socket.create_connection(("127.0.0.1", self.server.target)) as upstream:
            for one in (upstream, self.request):
                one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=self._respond, args=(upstream,), daemon=True)
            responses.start()
            with suppress(OSError):
                self._forward(upstream)
            with suppress(OSError):
                upstream.shutdown(socket.SHUT_RDWR)
            responses.join()

    def _forward(self, upstream: socket.socket) -> None:
        relay, request_bytes = self.server, 0
        while (data := self.request.recv(1 << 16)) and not relay.is_down:
            if data.startswith((b"GET /", b"PUT /", b"POST /", b"DELETE /")):
                relay.requests.append(data.partition(b"\r\n")[0])
                request_bytes = self._response_bytes = 0
                time.sleep(relay.delay_seconds)
                if (response := relay.intercept(data)) is not None:
                    self.request.sendall(response)
                    while self.request.recv(1 << 16):
                        pass
                    return
            if (request_bytes := request_bytes + len(data)) > 1 << 20:
                relay.large_uploads.wait()
            time.sleep(len(data) / relay.upload_bytes_per_second)
            upstream.sendall(data)

    def _respond(self, upstream: socket.socket) -> None:
        relay = self.server
        with suppress(OSError):
            while (data := upstream.recv(1 << 20)) and not (relay.loses_responses or relay.is_down):
                room_bytes = relay.response_bytes_max - self._response_bytes
                self._response_bytes += len(data)
                self.request.sendall(data[:room_bytes])
                if len(data) >= room_bytes:
                    break
        with suppress(OSError):
            self.request.shutdown(socket.SHUT_RDWR)
