"""`AWS_*` variables as Secrets and environment files deliver them. Every request goes to a stub on loopback."""

import os
import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.harness.object_storage import client_environment
from trioetcd.cli.backup.commands import backup
from trioetcd.tools.backup.stores.aws_variables import clean_variables


class EmptyBucket(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        credential = re.findall(r"Credential=([^/]*)/\d+/([^/]*)", self.headers["Authorization"])
        self.server.seen.append((self.path, credential, self.headers["x-amz-security-token"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"<ListBucketResult></ListBucketResult>")

    def log_message(self, *_: object) -> None:
        """Keep the output quiet."""


@pytest.fixture(scope="module")
def server() -> Iterator[HTTPServer]:
    with HTTPServer(("127.0.0.1", 0), EmptyBucket) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture
def clean(server: HTTPServer) -> dict[str, str]:
    server.seen = []
    extra = {"AWS_REGION": "eu-west-1", "AWS_SESSION_TOKEN": "token", "AWS_UNSIGNED_PAYLOAD": "true"}
    return client_environment(f"http://127.0.0.1:{server.server_port}", {}) | extra


def list_backup(variables: dict[str, str]) -> Result:
    environment = dict.fromkeys(os.environ.keys() - client_environment("").keys()) | variables
    return CliRunner().invoke(backup, ["list", "s3://bucket/a"], env=environment, catch_exceptions=False)


@pytest.mark.parametrize("suffix", ["\n", " ", "\r\n"])
def test_trailing_white_space_in_any_variable_is_ignored(
    server: HTTPServer, clean: dict[str, str], suffix: str
) -> None:
    requests = []
    for variables in (clean, *(clean | {name: value + suffix} for name, value in clean.items())):
        assert "s3://bucket/a contains no backup" in list_backup(variables).output
        requests.append(server.seen)
        server.seen = []
    assert requests[0]
    assert requests == requests[:1] * (1 + len(clean))


def test_an_endpoint_without_a_scheme_is_refused_until_it_has_one(server: HTTPServer, clean: dict[str, str]) -> None:
    address = f"127.0.0.1:{server.server_port}"
    result = list_backup(clean | {"AWS_ENDPOINT_URL": address})
    assert result.output == f"Error: AWS_ENDPOINT_URL must start with https:// or http://, but it is '{address}'\n"
    assert (result.exit_code, server.seen) == (1, [])
    assert "contains no backup" in list_backup(clean | {"AWS_ENDPOINT_URL": f"http://{address}/"}).output


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("AWS_ENDPOINT_URL_S3", "localhost:9000", "must start with https://"),
        ("AWS_ENDPOINT", '"http://127.0.0.1"', "must start with https://"),
        ("AWS_ENDPOINT_URL", "http://", "must be a URL"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999", "must be a URL"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1 # local", "must be a URL"),
        ("AWS_ENDPOINT_URL", "http://user:hidden@127.0.0.1", "must not contain credentials"),
        ("AWS_REGION", "US East (Ohio)", "must be the name of a region"),
        ("AWS_SESSION_TOKEN", "hidden\nhidden", "has a line break at position 7"),
        ("AWS_ACCESS_KEY_ID", "hidden\u200b", "not printable ASCII at position 7"),
    ],
)
def test_an_unusable_value_is_named_without_showing_a_credential(name: str, value: str, cause: str) -> None:
    with pytest.raises(ValueError, match=f"^{name} .*{cause}") as caught:
        clean_variables({name: value})
    assert "hidden" not in str(caught.value)


def test_empty_values_are_removed_and_unrelated_ones_are_kept() -> None:
    kept = {"OTHER": " ", "AWS_PAGER": "less -R", "AWS_ENDPOINT_URL": "https://[::1]:9000/path"}
    clean_variables(variables := kept | {"AWS_SESSION_TOKEN": "\n"})
    assert variables == kept


def test_a_host_without_ca_certificates_is_told_so(clean: dict[str, str], tmp_path: Path) -> None:
    done = list_backup(clean | dict.fromkeys(("SSL_CERT_FILE", "SSL_CERT_DIR"), str(tmp_path / "missing")))
    assert (done.exit_code, "install the package ca-certificates" in done.output) == (1, True), done.output
