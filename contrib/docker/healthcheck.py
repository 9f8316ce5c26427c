"""The image's health check: `trioetcd endpoint health --http`, without the cost of loading the client.

It runs every ten seconds within the member's CPU limit, so it imports almost nothing. It decides only if the settings
and the response are ordinary. Otherwise it runs the real command, which supports every setting.
"""
# ruff: noqa: INP001 # a standalone script

import os
import socket
import sys

SECONDS_MAX = 5
KNOWN_SETTINGS = {"ENDPOINTS", "CACERT", "CERT", "KEY", "API", "USER", "PASSWORD"}  # /health needs no login
LOCAL_HOSTS = {"", "0.0.0.0", "[::]", "localhost"}  # noqa: S104 # listeners that 127.0.0.1 reaches


def own_endpoint(variables: dict[str, str], command_line: str) -> str | None:
    """Return a URL at which the member serves /health, or None to use etcdctl's default."""
    words = command_line.replace("\0", " ").replace("=", " ").split()

    def setting(flag: str) -> str:
        name = flag.upper().replace("-", "_")
        given = [words[index + 1] for index, word in enumerate(words[:-1]) if word in (f"-{flag}", f"--{flag}")]
        return given[-1] if given else variables.get(f"TRIOETCD_{name}") or variables.get(f"ETCD_{name}", "")

    if setting("config-file"):  # it replaces all other settings
        return None
    found = []
    for url in (setting("listen-client-http-urls") or setting("listen-client-urls")).lower().split(","):
        scheme, _, authority = url.strip().removesuffix("/").partition("://")
        host, _, port = authority.rpartition(":")
        host = "127.0.0.1" if host in LOCAL_HOSTS else host
        if scheme in ("http", "https") and port.isdigit() and "$" not in host:  # a shell's command is not expanded
            found.append((scheme != "http", host != "127.0.0.1", port != "2379", f"{scheme}://{host}:{port}"))
    url = min(found)[-1] if found else ""  # the one that is least likely to need a certificate
    # A script or a proxy may serve TLS there despite the image's variable, so ETCDCTL_CACERT must decide the scheme.
    return None if url in ("", "http://127.0.0.1:2379") else url


def containers_command_line() -> str:
    """Return the arguments of the container's first process, or none if they are hidden from this user."""
    try:
        with open("/proc/1/cmdline", "rb") as file:  # noqa: PTH123 # pathlib is slow to import
            return os.fsdecode(file.read())
    except OSError:
        return ""


def status_of(endpoint: str, settings: dict[str, str]) -> bytes:
    """Return the status code of /health. Raises ValueError for an endpoint that only the real command understands."""
    scheme, _, authority = endpoint.rpartition("://")
    scheme = scheme or ("https" if "CACERT" in settings or "CERT" in settings else "http")
    host, _, port = authority.rpartition(":")
    if scheme not in ("http", "https") or not host.replace(".", "").replace("-", "").isalnum():
        raise ValueError(endpoint)
    connection = socket.create_connection((host.encode("ascii"), int(port)), SECONDS_MAX)  # text would load a codec
    if scheme == "https":
        import ssl  # noqa: PLC0415 # it would double the cost without TLS

        context = ssl.create_default_context(cafile=settings.get("CACERT"))
        if "CERT" in settings:
            context.load_cert_chain(settings["CERT"], settings.get("KEY"))
        connection = context.wrap_socket(connection, server_hostname=host)
    with connection, connection.makefile("rb") as response:
        connection.sendall(f"GET /health HTTP/1.1\r\nHost: {authority}\r\nConnection: close\r\n\r\n".encode())
        head, _, body = response.read(4096).partition(b"\r\n\r\n")
    sys.stdout.write(f"{endpoint}: {body.decode(errors='replace').strip()}\n")
    return head[9:12]


def is_healthy(settings: dict[str, str]) -> bool | None:
    """Return None if the real command must decide."""
    if not settings.keys() <= KNOWN_SETTINGS:
        return None
    try:
        statuses = {status_of(one, settings) for one in settings.get("ENDPOINTS", "127.0.0.1:2379").split(",")}
    except (ConnectionRefusedError, TimeoutError) as error:  # a starting or busy member has no CPU to spare
        sys.stdout.write(f"{error}\n")
        return False
    except OSError, ValueError:
        return None
    return statuses == {b"200"} if statuses <= {b"200", b"503"} else None


if __name__ == "__main__":
    is_directed = os.environ.get("ETCDCTL_ENDPOINTS") or os.environ.get("ETCDCTL_DISCOVERY_SRV")
    if not is_directed and (own := own_endpoint(dict(os.environ), containers_command_line())):
        os.environ["ETCDCTL_ENDPOINTS"] = own
    result = is_healthy({name[8:]: value for name, value in os.environ.items() if name[:8] == "ETCDCTL_" and value})
    if result is None:
        os.execvp("trioetcd", ["trioetcd", "endpoint", "health", "--http"])  # noqa: S606, S607 # the image sets PATH
    sys.exit(not result)
