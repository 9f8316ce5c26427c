"""Self-signed certificates are reused across restarts and renewed after they expire."""

from dataclasses import replace
from pathlib import Path

import pytest
from cryptography import x509

from trioetcd.config import ConfigError, MemberConfig, StartRefused, parse_urls
from trioetcd.config.tls import KeyPair, NamedFile, TlsConfig
from trioetcd.log import null_logger
from trioetcd.production.certificates import MemberTls, member_tls
from trioetcd.storage.disk.filesystem import OsFileSystem

DECEMBER_2026 = 1_797_000_000.0
YEAR = 365 * 86_400.0


def make(config: MemberConfig, *, now: float = DECEMBER_2026) -> MemberTls:
    return member_tls(config, filesystem=OsFileSystem(), wall_seconds=lambda: now, log=null_logger())


@pytest.fixture
def automatic(tmp_path: Path) -> MemberConfig:
    automatic = TlsConfig(is_automatic=True)
    return MemberConfig(
        data_dir=tmp_path / "data",
        listen_client_urls=parse_urls("https://127.0.0.1:2379,https://localhost:2381"),
        listen_peer_urls=parse_urls("https://127.0.0.1:2380"),
        client_tls=automatic,
        peer_tls=automatic,
    )


async def test_auto_tls_certificates_are_reused_until_they_expire(automatic: MemberConfig) -> None:
    tls = make(automatic)
    assert None not in tls
    folder = automatic.data_dir / "fixtures"
    files = [folder / kind / name for kind in ("client", "peer") for name in ("cert.pem", "key.pem")]
    first = [file.read_bytes() for file in files]
    assert [file.stat().st_mode & 0o777 for file in files] == [0o600] * 4
    certificate = x509.load_pem_x509_certificate(first[0])
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["localhost"]
    assert [str(address) for address in names.get_values_for_type(x509.IPAddress)] == ["127.0.0.1"]
    make(automatic, now=DECEMBER_2026 + YEAR / 2)
    assert [file.read_bytes() for file in files] == first
    make(automatic, now=DECEMBER_2026 + 2 * YEAR)
    assert not set(first) & {file.read_bytes() for file in files}


async def test_auto_tls_writes_no_certificates_to_a_data_dir_created_by_etcd(automatic: MemberConfig) -> None:
    (automatic.data_dir / "member" / "snap").mkdir(parents=True)
    (automatic.data_dir / "member" / "snap" / "db").write_bytes(b"etcd")
    with pytest.raises(StartRefused, match="data directory of etcd"):
        make(automatic)
    assert not (automatic.data_dir / "fixtures").exists()


async def test_missing_certificate_files_are_an_error_only_if_a_listener_uses_tls(tmp_path: Path) -> None:
    assert make(MemberConfig(data_dir=tmp_path)) == (None, None, None)
    own = KeyPair(NamedFile("--cert-file", tmp_path / "c"), NamedFile("--key-file", tmp_path / "k"))
    clear = MemberConfig(data_dir=tmp_path, client_tls=TlsConfig(own=own))
    assert make(clear).clients is None
    with pytest.raises(ConfigError, match=r"--key-file=.*k cannot be read: No such file"):
        make(replace(clear, listen_client_urls=parse_urls("https://127.0.0.1:2379")))
