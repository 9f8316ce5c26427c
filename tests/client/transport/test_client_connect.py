"""The forms in which `connect` takes its endpoints and credentials: strings, URLs and environment variables."""

import logging
import os
import traceback
from urllib.parse import quote

import pytest

from tests.client.flavors import for_each_client
from tests.harness.servers import free_ports
from trioetcd.api import messages as m
from trioetcd.client import AuthFailed, Unavailable, blocking
from trioetcd.client.transport.endpoints import parse_endpoints, split_endpoints
from trioetcd.testing.server import MemoryServer

SECRET = "s3c,r:e/t@?#%41 é"


@pytest.fixture(scope="module")
def etcd():
    with MemoryServer(auth=True) as server:
        with server.connect() as root:
            for name, password in (("ann", SECRET), ("bob", "p@ss/w:rd")):
                root.call(m.AuthUserAddRequest(name=name, password=password))
                root.call(m.AuthUserGrantRoleRequest(user=name, role="root"))
        yield server


@pytest.fixture(autouse=True)
def environment(monkeypatch):
    """Return a function that sets variables. The endpoints always point to the test's own servers."""
    for name in [name for name in os.environ if name.startswith("ETCDCTL_")]:
        monkeypatch.delenv(name)

    def set_variables(endpoints, **variables):
        for name, value in ({"ENDPOINTS": ",".join(endpoints)} | variables).items():
            monkeypatch.setenv(f"ETCDCTL_{name}", value)

    return set_variables


@pytest.mark.parametrize(
    "form",
    [
        "http://{ann}@{place}",
        "{ann}@{place}",
        " http://{ann}@{down}, {place},\n",
        ["http://{ann}@{place}/"],
        ["http://bob:p@ss/w:rd@{place}"],
    ],
    ids=str,
)
@for_each_client
async def test_endpoints_are_a_string_or_a_list_and_may_contain_credentials(flavor, etcd, form):
    parts = {"ann": f"ann:{quote(SECRET, safe='')}", "place": f"127.0.0.1:{etcd.port}"}
    parts["down"] = f"127.0.0.1:{free_ports(1)[0]}"
    endpoints = form.format(**parts) if isinstance(form, str) else [one.format(**parts) for one in form]
    async with flavor.connect(endpoints) as client:
        await client.put("k", "v")
        assert await client.at("http://{ann}@{place}".format(**parts)).get_value("k") == b"v"


def test_the_credentials_argument_overrides_the_url(etcd):
    url = f"http://ann:wrong@127.0.0.1:{etcd.port}"
    with blocking.connect(url, credentials=etcd.credentials) as client:
        client.put("k")
    with blocking.connect(url) as client, pytest.raises(AuthFailed):
        client.put("k")


@pytest.mark.parametrize(
    "form",
    [
        ["http://root:hunter2@{place}"],
        ["ftp://root:hunter2@{place}"],
        ["http://root:hunter2@{place}/path"],
        ["http://root:hunter2@{place}x"],
        ["http://hunter2@{place}"],
        ["http://root:hunter2@{place}", "http://root:other@{place}"],
        "http://root:hunter2,more@{place}",
        "http://root:hunter2,a:b@{place}",
    ],
    ids=str,
)
def test_a_password_in_a_url_is_neither_logged_nor_raised(form, caplog):
    caplog.set_level(logging.DEBUG)
    place = f"127.0.0.1:{free_ports(1)[0]}"
    endpoints = form.format(place=place) if isinstance(form, str) else [one.format(place=place) for one in form]
    with pytest.raises((ValueError, Unavailable)) as raised, blocking.connect(endpoints, retry_seconds=0) as client:
        client.get("k")
    assert "hunter2" not in caplog.text + "".join(traceback.format_exception(raised.value))


@pytest.mark.parametrize("start", ["hunter2", "4711", ""])
@pytest.mark.parametrize("scheme", ["http://", ""])
def test_the_start_of_a_password_with_a_comma_is_not_taken_for_an_endpoint(scheme, start):
    text = f"{scheme}root:{start},a:b@127.0.0.1:1"
    pieces = text.split(",")  # as commands do
    for parse, given in ((split_endpoints, text), (split_endpoints, pieces), (parse_endpoints, pieces)):
        with pytest.raises(ValueError, match="write a comma in the password as %2C") as raised:
            parse(given)
        assert "root:" not in str(raised.value)
    escaped = text.replace(",", "%2C")
    assert split_endpoints(escaped) == ([f"{scheme}127.0.0.1:1"], ("root", f"{start},a:b"))


@pytest.mark.parametrize("variables", [{"USER": f"ann:{SECRET}"}, {"USER": "ann", "PASSWORD": SECRET, "CERT": ""}])
@for_each_client
async def test_without_endpoints_the_etcdctl_variables_are_read(flavor, etcd, environment, variables):
    environment(etcd.endpoints, **variables)
    async with flavor.connect() as client:
        await client.put("k", "v")


def test_the_tls_variables_of_the_tutorial_are_read(environment):
    with MemoryServer(tls="mutual") as server:
        environment([f"127.0.0.1:{server.port}"], CACERT=server.tls.ca, CERT=server.tls.cert, KEY=server.tls.key)
        with blocking.connect() as client:
            client.put("k", "v")


def test_secure_transport_never_falls_back_to_plaintext(etcd, environment):
    environment([f"127.0.0.1:{etcd.port}"], INSECURE_TRANSPORT="false")
    with blocking.connect() as client, pytest.raises(Unavailable, match="does not use TLS"):
        client.get("k")


def test_explicit_arguments_override_the_variables(etcd, environment):
    environment(etcd.endpoints, USER="incomplete")
    for endpoints in (None, etcd.endpoints):
        with blocking.connect(endpoints, credentials=etcd.credentials) as client:
            client.put("k")


@pytest.mark.parametrize(
    ("wrong", "advice", "remedy"),
    [
        ({"USER": "ann"}, "or set ETCDCTL_PASSWORD", {"PASSWORD": SECRET}),
        ({"KEY": "key.pem"}, "must be set together", {"KEY": ""}),
        ({"DISCOVERY_SRV": "example.invalid"}, "unset it, and set ETCDCTL_ENDPOINTS", {"DISCOVERY_SRV": ""}),
        ({"AUTH_JWT_TOKEN": "token"}, "unset it, and set ETCDCTL_USER", {"AUTH_JWT_TOKEN": ""}),
    ],
)
def test_incomplete_or_unsupported_variables_are_refused(etcd, environment, wrong, advice, remedy):
    environment(etcd.endpoints, **{"USER": f"ann:{SECRET}"} | wrong)
    with pytest.raises(ValueError, match=advice):
        blocking.connect()
    environment(etcd.endpoints, **remedy)
    with blocking.connect() as client:
        client.put("k")
