"""A start is refused if a listener would admit more clients than the operator asked for, and only then."""

import pytest

from trioetcd.config import ConfigError
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather

CLIENT_URLS = "listen-client-urls: https://127.0.0.1:2379\nadvertise-client-urls: https://127.0.0.1:2379\n"
CLIENT = CLIENT_URLS + "client-transport-security:\n  cert-file: c\n  key-file: k\n"
PEER_URLS = "listen-peer-urls: https://127.0.0.1:2380\ninitial-advertise-peer-urls: https://127.0.0.1:2380\n"
PEER = PEER_URLS + "peer-transport-security:\n  cert-file: c\n  key-file: k\n"
CA = "  trusted-ca-file: ca\n"
CLIENT_FLAGS = (
    "--listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 "
    "--cert-file=c --key-file=k"
)
PEER_FLAGS = "--listen-peer-urls=https://127.0.0.1:2380 --initial-advertise-peer-urls=https://127.0.0.1:2380"


def start(file, beside=""):
    """`beside` has flags and variables."""
    words = dict(word.split("=") for word in beside.split())
    flags = {name[2:]: text for name, text in words.items() if name.startswith("--")}
    variables = {name: text for name, text in words.items() if not name.startswith("--")}
    flags |= {} if file is None else {"config-file": "f.yaml"}
    return member_config(gather(flags, variables, read=lambda _: file.encode()))


@pytest.mark.parametrize(
    ("file", "beside", "origin", "setting"),
    [
        (CLIENT, "--trusted-ca-file=ca", "--trusted-ca-file", "trusted-ca-file: ca"),
        (CLIENT, "ETCD_TRUSTED_CA_FILE=ca", "ETCD_TRUSTED_CA_FILE", "trusted-ca-file: ca"),
        (CLIENT + "  client-cert-auth: true\n  allowed-cn: a\n", "--trusted-ca-file=ca", "--tr", "trusted-ca-file: ca"),
        (CLIENT + CA, "--client-cert-allowed-cn=a", "--client-cert-allowed-cn", "client-cert-allowed-cn: a"),
        (CLIENT + CA, "--client-crl-file=r", "--client-crl-file", "client-crl-file: r"),
        (CLIENT + "  trusted_ca_file: ca\n", "", "security.trusted_ca_file in f.yaml", "trusted-ca-file: ca"),
        (CLIENT + "  trustedCAFile: ca\n", "", "security.trustedCAFile in f.yaml", "trusted-ca-file: ca"),
        (CLIENT + "  ca-file: ca\n", "", "security.ca-file in f.yaml", "trusted-ca-file: ca"),
        (CLIENT + "  client-ca-file: ca\n", "", "security.client-ca-file in f.yaml", "trusted-ca-file: ca"),
        (CLIENT + CA + "  cert-allowed-cn: a\n", "", "security.cert-allowed-cn in f", "client-cert-allowed-cn: a"),
        (PEER + "  peer-ca-file: ca\n", "", "security.peer-ca-file in f.yaml", "peer-trusted-ca-file: ca"),
        (CLIENT + "client_transport_security:\n" + CA, "", "t_security.trusted-ca-file in f", "trusted-ca-file: ca"),
        (PEER + "peerTransportSecurity: {trustedCAFile: ca}\n", "", "Security.trustedCA", "peer-trusted-ca-file: ca"),
        (CLIENT + "trusted_ca_file: ca\n", "", "trusted_ca_file in f.yaml", "trusted-ca-file: ca"),
        (CLIENT + CA + "  allowed_cn: [a, b]\n", "", "security.allowed_cn in f.yaml", "client-cert-allowed-cn: a"),
        (CLIENT + CA + "  crl-file: r\n", "", "security.crl-file in f.yaml", "client-crl-file: r"),
        (PEER, "--peer-trusted-ca-file=ca", "--peer-trusted-ca-file", "peer-trusted-ca-file: ca"),
        (PEER + "  trusted-cafile: ca\n", "", "security.trusted-cafile in f.yaml", "peer-trusted-ca-file: ca"),
    ],
)
def test_an_ignored_protection_stops_the_start_until_the_file_has_it(file, beside, origin, setting):
    with pytest.raises(
        ConfigError, match=f"{origin}.* no effect.*set {setting.partition(':')[0]} in the configuration"
    ):
        start(file, beside)
    config = start(f"{file}{setting}\n", beside)
    assert config.client_tls.trusted_ca or config.peer_tls.trusted_ca


@pytest.mark.parametrize(
    ("file", "beside"),
    [
        ("name: m1\n", f"{CLIENT_FLAGS} --trusted-ca-file=ca"),
        (CLIENT.replace("listen-client-urls", "listen_client_urls") + CA, ""),
        (CLIENT, "--client-cert-auth=true"),
        (CLIENT + "  client_cert_auth: yes\n", ""),
    ],
)
def test_a_listener_that_would_need_no_certificate_stops_the_start(file, beside):
    with pytest.raises(ConfigError, match="would have no effect, so the client port would admit"):
        start(file, beside)


@pytest.mark.parametrize(
    ("file", "beside"),
    [
        ("name: m1\n", "ETCD_TRUSTED_CA_FILE=ca ETCD_CLIENT_CERT_AUTH=true ETCD_PEER_TRUSTED_CA_FILE=ca"),
        ("name: m1\n", CLIENT_FLAGS),  # they would not have restricted anyone
        ("client-transport-security:\n  trusted_ca_file: ca\n", ""),
        (CLIENT + CA, f"{CLIENT_FLAGS} --trusted-ca-file=another --client-cert-auth=true"),
        (CLIENT + CA + "  trusted_ca_file: ca\n", ""),
        (CLIENT + CA + "  client-ca-file: ca\n  csr-file: r\n" + PEER + CA + "  peer-ca-file: ca\n", ""),
        (CLIENT + "  csr-file: r\nclient-csr-file: r\n", ""),
        (CLIENT + CA + "  allowed-hostname: a\n", "--client-cert-allowed-cn=a"),
        (CLIENT, "--client-cert-auth=false --trusted-ca-file= --peer-trusted-ca-file=ca"),
        (CLIENT + "  trusted_ca_file: ''\n  client_cert_auth: false\n", ""),
        (CLIENT + "  trusted-proxies: a\n  client_cert_file: c\n  comment: trusted-ca-file\n", ""),
        (PEER_URLS + "peer-transport-security: {auto-tls: true}\n", "ETCD_PEER_CLIENT_CERT_AUTH=true"),
        (CLIENT + PEER + "metrics-transport-security:\n" + CA + "client_transport_security: ''\n", ""),
        (CLIENT + "socket_options:\n  reuse-port: true\n  reuse-port: true\n  <<:\n", ""),
        (CLIENT + "socket_options: {reuse-port: !!bool 1}\nsocket_reuse_port: !!bool 1\n", ""),
        (None, "--client-cert-auth=true --peer-client-cert-auth=true"),
        (None, f"{CLIENT_FLAGS} --client-cert-auth=true --client-cert-allowed-hostname=app.example.org"),
        (None, f"{PEER_FLAGS} --peer-auto-tls=true --peer-client-cert-auth=true"),
    ],
)
def test_a_listener_that_loses_nothing_starts(file, beside):
    assert start(file, beside).listen_client_urls


@pytest.mark.parametrize(
    ("flags", "side"), [(CLIENT_FLAGS, ""), (f"{PEER_FLAGS} --peer-cert-file=c --peer-key-file=k", "peer-")]
)
def test_client_cert_auth_does_not_trust_every_system_ca(flags, side):
    flags += f" --{side}client-cert-auth=true"
    with pytest.raises(ConfigError, match=f"system's CAs; add --{side}trusted-ca-file"):
        start(None, flags)
    start(None, f"{flags} --{side}trusted-ca-file=ca")
