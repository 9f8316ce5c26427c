"""Saves a real member's snapshot."""

import base64
import json
from hashlib import sha256
from pathlib import Path

from tests.harness.servers import Server
from tests.harness.wire import BodyStream


def save(server: Server, path: Path) -> None:
    """Save a snapshot like `curl | jq -r .result.blob | base64 -d`."""
    stream = BodyStream(server.address, "/v3/maintenance/snapshot", [b"{}"])
    data, received = b"", b""
    try:
        while len(data) < 32 or data[-32:] != sha256(data[:-32]).digest():
            received += stream.take(seconds=5.0)
            *lines, received = received.split(b"\n")
            for line in lines:
                data += base64.b64decode(json.loads(line)["result"]["blob"])
    finally:
        stream.close()
    path.write_bytes(data)
