"""Runs real HTTP proxies in front of members."""

import socket
import subprocess
import time
from contextlib import contextmanager

SECONDS_MAX = 120

# Without `next_upstream`, nginx shows its 502 page for a member that is down.
NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path cgi; uwsgi_temp_path wsgi; scgi_temp_path scgi;
    upstream members {{ {servers} }}
    server {{
        listen 127.0.0.1:{grpc} http2;
        location / {{ grpc_pass grpc://members; grpc_next_upstream off; }}
    }}
    server {{
        listen 127.0.0.1:{json};
        {options}
        location / {{ proxy_pass http://members; proxy_next_upstream off; }}
    }}
}}
"""


@contextmanager
def listening(command, port):
    with subprocess.Popen(command) as process:
        try:
            deadline = time.monotonic() + SECONDS_MAX
            while not accepts(port):
                assert process.poll() is None, f"{command[0]} has exited"
                assert time.monotonic() < deadline, f"{command[0]} does not listen"
                time.sleep(0.05)
            yield
        finally:
            process.terminate()


def accepts(port):
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) == 0
