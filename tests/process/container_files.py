"""Reads the Dockerfile and the Kubernetes manifests."""

import http.client
import re
from typing import Any

import yaml

from tests.harness.servers import REPOSITORY


def dockerfile() -> dict[str, list[str]]:
    """Return the instructions of the Dockerfile's last stage, with their arguments."""
    text = (REPOSITORY / "contrib" / "docker" / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    found: dict[str, list[str]] = {}
    for line in text.replace("\\\n", "").splitlines()[1:]:
        word, _, rest = line.partition(" ")
        found.setdefault(word, []).append(rest)
    return found


def image_variables() -> dict[str, str]:
    found: dict[str, str] = {}
    for line in dockerfile()["ENV"]:
        name, _, value = line.partition("=")
        found[name] = re.sub(r"\$(\w+)", lambda match: found[match[1]], value.strip('"'))
    return found


def start_of(container: dict[str, Any], name: str) -> tuple[list[str], dict[str, str]]:
    """Return the arguments and variables that a kubelet gives this container, in a Pod without annotations."""
    fields, variables = {"metadata.name": name, "metadata.namespace": "default"}, image_variables()

    def expanded(text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)

    for one in container["env"]:
        field = one.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
        variables[one["name"]] = fields.get(field, "") if field else expanded(one["value"])
    return [*map(expanded, container["args"])], variables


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
