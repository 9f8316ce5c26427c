"""A reverse proxy with nginx's defaults: it speaks HTTP/1.0 to the member, replaces `Host` and drops `Upgrade`."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.harness.servers import Server, free_ports
from tests.harness.tiers import require

_CONFIGURATION = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path cgi; uwsgi_temp_path wsgi; scgi_temp_path scgi;
    server {{
        {listen}
        location /tools/etcd/ {{ proxy_pass {url}/; }}
    }}
}}
"""


@contextmanager
def nginx(server: Server, folder: Path, *, pem: Path | None = None) -> Iterator[int]:
    """Serve a member under `/tools/etcd/`, and yield the port. It uses TLS with a file of a key and its certificate."""
    (port,) = free_ports(1)
    tls = f" ssl; ssl_certificate {pem}; ssl_certificate_key {pem}" if pem else ""
    listen = f"listen 127.0.0.1:{port}{tls};"
    (folder / "nginx.conf").write_text(_CONFIGURATION.format(listen=listen, url=server.client_url))
    with subprocess.Popen([require("nginx"), "-p", folder, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            while not (folder / "nginx.pid").exists():  # it is written after the port is open
                assert process.poll() is None, "nginx exited at startup"
                time.sleep(0.01)
            yield port
        finally:
            process.terminate()
