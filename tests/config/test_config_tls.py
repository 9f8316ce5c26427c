"""TLS flags: the resulting configuration from each source, and conflicting combinations."""

import re
from pathlib import Path

import pytest

from trioetcd.config import ConfigError, MemberConfig
from trioetcd.config.build import member_config
from trioetcd.config.sources import gather
from trioetcd.config.tls import KeyPair, NamedFile

HTTPS = {"listen-client-urls": "https://127.0.0.1:2379", "advertise-client-urls": "https://h:2379"}
PEERS = {"listen-peer-urls": "https://127.0.0.1:2380", "initial-advertise-peer-urls": "https://h:2380"}


def configure(flags: dict[str, str] | None = None, environment: dict[str, str] | None = None) -> MemberConfig:
    return member_config(gather(flags or {}, environment or {}))


def test_a_validity_that_was_meant_in_days_is_accepted() -> None:
    assert configure({"auto-tls": "true", "self-signed-cert-validity": "3650"}).client_tls.self_signed_years == 3650


def test_flags_environment_and_config_file_produce_the_same_tls_config(tmp_path: Path) -> None:
    file = tmp_path / "etcd.yml"
    file.write_text(
        """
listen-peer-urls: https://127.0.0.1:2380
initial-advertise-peer-urls: https://h:2380
cipher-suites: [TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]
client-transport-security:
  trusted-ca-file: ca
peer-transport-security:
  cert-file: c
  key-file: k
  client-cert-auth: true
  allowed-cn: [a, b]
"""
    )
    flags = {
        **PEERS,
        "cipher-suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "trusted-ca-file": "ca",
        "peer-cert-file": "c",
        "peer-key-file": "k",
        "peer-client-cert-auth": "true",
        "peer-cert-allowed-cn": "a,b",
    }
    variables = {f"ETCD_{name.upper().replace('-', '_')}": text for name, text in flags.items()}
    for config in (configure(flags), configure({}, variables), configure({"config-file": str(file)})):
        peers = config.peer_tls
        assert peers.own is not None
        assert [path.name for _, path in peers.own] == ["c", "k"]
        assert (peers.client_cert_auth, peers.allowed_names, peers.checks_address) == (True, ("a", "b"), True)
        assert peers.cipher_suites == ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",)
        assert config.client_tls.trusted_ca is not None
        assert config.client_tls.own is None


def test_the_tls_config_records_which_flag_or_environment_variable_set_a_certificate_path() -> None:
    flags = configure(HTTPS | {"cert-file": "c", "key-file": "k"})
    assert flags.client_tls.own == KeyPair(NamedFile("--cert-file", Path("c")), NamedFile("--key-file", Path("k")))
    variables = configure(HTTPS, {"ETCD_CERT_FILE": "c", "ETCD_KEY_FILE": "k"})
    assert variables.client_tls.own is not None
    assert str(variables.client_tls.own.certificate) == "ETCD_CERT_FILE=c"


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (HTTPS, "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:2379"),
        (PEERS, "--listen-peer-urls=https://127.0.0.1:2380: cannot listen on TLS without --peer-cert-file"),
        ({"listen-metrics-urls": "https://127.0.0.1:1"}, "must be provided for metrics url https://127.0.0.1:1"),
        ({"cert-file": "c"}, "--cert-file=c is set without --key-file"),
        ({"peer-key-file": "k"}, "--peer-key-file=k is set without --peer-cert-file"),
        ({"tls-min-version": "1.2"}, "--tls-min-version=1.2: expected TLS1.2 or TLS1.3"),
        (
            {"tls-min-version": "TLS1.3", "tls-max-version": "TLS1.2"},
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        ({"cipher-suites": "AES"}, "unexpected TLS cipher suite 'AES'"),
        (
            {"cipher-suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "tls-min-version": "TLS1.3"},
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (
            {"cipher-suites": "TLS_AES_128_GCM_SHA256", "tls-max-version": "TLS1.2"},
            "--cipher-suites has no TLS1.2 suite",
        ),
        ({"auto-tls": "true", "self-signed-cert-validity": "0"}, "--self-signed-cert-validity=0 is invalid"),
        ({"peer-cert-allowed-cn": "a", "peer-cert-allowed-hostname": "b"}, "mutually exclusive (cn=a, hostname=b)"),
        (
            {"client-cert-allowed-cn": "a", "client-cert-allowed-hostname": "b"},
            "--client-cert-allowed-cn and --client-",
        ),
    ],
)
def test_invalid_or_conflicting_tls_flags_are_rejected_with_a_specific_error(
    flags: dict[str, str], message: str
) -> None:
    with pytest.raises(ConfigError, match=re.escape(message)):
        configure(flags)


def test_certificates_configured_for_plain_http_urls_cause_a_warning() -> None:
    assert configure().warnings == ()
    given = {"cert-file": "c", "key-file": "k", "peer-cert-file": "c", "peer-key-file": "k"}
    client, peer = configure(given).warnings
    assert client.startswith("http://localhost:2379 does not use TLS")
    assert peer.startswith("http://localhost:2380 does not use TLS")
