"""Reads the Dockerfile and the Kubernetes manifests."""

from __future__ import annotations

import http.client
from typing import Any

import yaml

from tests.harness.servers import REPOSITORY


def dockerfile() -> dict[str, list[str]]:
    """Return the instructions of the Dockerfile's last stage, with their arguments."""
    text = (REPOSITORY / "contrib" / "docker" / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    found: dict[str, list[str]] = {}
    for line in text.splitlines()[1:]:
        word, _, rest = line.partition(" ")
        found.setdefault(word, []).append(rest)
    return found


def get(host: str, port: int, path: str) -> int:
    connection = http.client.HTTPConnection(host, port, timeout=60)
    try:
        connection.request("GET", path)
        return connection.getresponse().status
    except OSError:
        return 0
    finally:
        connection.close()


def manifests() -> dict[str, Any]:
    text = (REPOSITORY / "contrib" / "kubernetes" / "trioetcd.yaml").read_text()
    return {f"{one['kind']} {one['metadata']['name']}": one for one in yaml.safe_load_all(text)}
