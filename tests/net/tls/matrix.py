"""Certificate chains and host names, valid and invalid, with the verdict of etcd 3.7 on each."""

import os
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage

from trioetcd.config.tls import KeyPair, NamedFile

EXPIRED, FUTURE = (-2, -1), (1, 2)
_ECDSA_SHA256, _ECDSA_SHA1 = bytes.fromhex("300a06082a8648ce3d040302"), bytes.fromhex("300906072a8648ce3d0401")
_VERSION_3 = bytes.fromhex("a003020102")


class Issued(NamedTuple):
    name: str
    key: Any
    pem: str
    key_id: bytes | None = None


def san(*names: str) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName(
        x509.IPAddress((ip_network if "/" in name else ip_address)(name[3:]))
        if name.startswith("IP:")
        else x509.DNSName(name)
        for name in names
    )


def key_usage(*bits: int) -> x509.KeyUsage:
    return x509.KeyUsage(*(bit in bits for bit in range(9)))


def eku(*usages: x509.ObjectIdentifier) -> x509.ExtendedKeyUsage:
    return x509.ExtendedKeyUsage(usages)


def raw(oid: str, value: str) -> x509.UnrecognizedExtension:
    return x509.UnrecognizedExtension(x509.ObjectIdentifier(oid), bytes.fromhex(value))


@cache
def rsa_key(bits: int) -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, bits)


IS_CA = x509.BasicConstraints(ca=True, path_length=None)
NOT_CA = x509.BasicConstraints(ca=False, path_length=None)
LOCALHOST = san("localhost")
ENCIPHERMENT = key_usage(2, 3)
UNKNOWN_CRITICAL = raw("1.2.3.4", "0500")
SERVER_GATED_CRYPTO = eku(x509.ObjectIdentifier("2.16.840.1.113730.4.1"))
ONLY_SUBJECT_LEAF = x509.NameConstraints([x509.DirectoryName(x509.Name.from_rfc4514_string("CN=leaf"))], None)
CRITICAL = (UNKNOWN_CRITICAL, ONLY_SUBJECT_LEAF)


def issue(
    name: str,
    issuer: Issued | None,
    *extensions: x509.ExtensionType,
    key: Any = None,
    days: tuple[int, int] = (-1, 1),
    legacy: str = "",
    identified: bool = False,
) -> Issued:
    """Create a certificate. `legacy` is "v1", "sha1", "serial 0" or "serial -1".

    It has key identifiers if it is `identified` or its issuer has them.
    """
    key = key or ec.generate_private_key(ec.SECP256R1())
    signer = issuer or Issued(name, key, "")
    key_id = os.urandom(20) if (identified or signer.key_id) and legacy != "v1" else None
    if key_id:
        extensions += (x509.SubjectKeyIdentifier(key_id),)
        if signer.key_id:
            extensions += (x509.AuthorityKeyIdentifier(signer.key_id, None, None),)
    start, end = (datetime.now(UTC) + timedelta(days=count) for count in days)
    names = (x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)]) for text in (signer.name, name))
    serial = 1 if legacy else x509.random_serial_number()
    builder = x509.CertificateBuilder(*names, key.public_key(), serial, start, end)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=extension in CRITICAL)
    made = builder.sign(signer.key, None if isinstance(signer.key, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    der = _sign_legacy(made, signer.key, legacy) if legacy else made.public_bytes(Encoding.DER)
    return Issued(name, key, ssl.DER_cert_to_PEM_cert(der), key_id)


def _sign_legacy(certificate: x509.Certificate, key: Any, legacy: str) -> bytes:
    """Edit and sign a certificate in a form that `cryptography` refuses to create."""
    old, new = {
        "v1": (_VERSION_3, b""),
        "sha1": (_ECDSA_SHA256, _ECDSA_SHA1),
        "serial 0": (b"\2\1\1", b"\2\1\0"),
        "serial -1": (b"\2\1\1", b"\2\1\xff"),
    }[legacy]
    fields = certificate.tbs_certificate_bytes
    signed = _der(0x30, fields[fields.index(_VERSION_3) :].replace(old, new, 1))
    algorithm, digest = (_ECDSA_SHA1, hashes.SHA1()) if legacy == "sha1" else (_ECDSA_SHA256, hashes.SHA256())
    return _der(0x30, signed + algorithm + _der(3, b"\0" + key.sign(signed, ec.ECDSA(digest))))


def _der(tag: int, content: bytes) -> bytes:
    length = len(content).to_bytes(2).lstrip(b"\0")
    return bytes([tag] if len(content) < 128 else [tag, 0x80 | len(length)]) + length + content


@dataclass(frozen=True)
class Case:
    """A chain, and the roles in which etcd accepts it: as a "client", a connecting "peer" or the "server" `host`."""

    name: str
    chain: list[Issued]
    trusted: list[Issued]
    etcd: str
    exception: str | None = None
    """The roles in which trioetcd accepts it, if they differ. docs/TLS.md lists the additional refusals."""
    host: str = "localhost"

    def write(self, folder: Path) -> tuple[KeyPair, NamedFile]:
        certificate, key, ca = (NamedFile(name, folder / f"case-{name}.pem") for name in ("cert", "key", "ca"))
        certificate.path.write_text("".join(one.pem for one in self.chain))
        key.path.write_bytes(self.chain[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        ca.path.write_text("".join(one.pem for one in self.trusted))
        return KeyPair(certificate, key), ca


ALL, NONE = "client peer server", ""


@cache
def chain_cases() -> list[Case]:
    """Every property in four layouts, because a different code path builds the chain in each."""
    layouts = ("plain", "same subject", "twin CAs", "key identifiers")
    return [case for layout in layouts for case in _layout_cases(layout)] + _renewal_cases() + _constraint_cases()


def _constraint_cases() -> list[Case]:
    """Name constraints and certificate policies in which OpenSSL's defaults differ from Go."""
    cases: list[Case] = []
    extensions = list[x509.ExtensionType]

    def add(name: str, etcd: str, *path: extensions, common_name: str = "leaf", exception: str | None = None) -> None:
        """`path` has the extensions of the root, of any intermediates, and of the leaf."""
        chain = [issue(f"constraining {len(cases)}", None, IS_CA, *path[0])]
        for intermediate in path[1:-1]:
            chain.insert(0, issue(f"below {chain[0].name}", chain[0], IS_CA, *intermediate))
        leaf = issue(common_name, chain[0], *path[-1])
        cases.append(Case(f"constraints: {name}", [leaf, *chain[:-1]], chain[-1:], etcd, exception))

    def excluding(name: x509.GeneralName) -> extensions:
        return [x509.NameConstraints(None, [name])]

    def named(name: x509.GeneralName) -> extensions:
        return [x509.SubjectAlternativeName([*LOCALHOST, name])]

    dns, email, uri = x509.DNSName, x509.RFC822Name, x509.UniformResourceIdentifier
    for excluded, name, etcd in (
        (dns("store"), dns("a.store."), NONE),
        (dns("store"), dns("a.other."), NONE),
        (dns("store"), dns("a..other"), NONE),
        (dns("store"), dns("restore"), ALL),
        (dns("store"), dns("my_app.other"), ALL),
        (dns(".store"), dns("store"), ALL),
        (dns(".store"), dns("*.store"), NONE),
        (dns("A.Store"), dns("*.sTORE"), NONE),
        (dns("b.a.store"), dns("*.store"), ALL),
        (email("store"), email("me@store."), NONE),
        (email("store"), email("me@a.store"), NONE),
        (email("store"), email("me@other"), ALL),
        (email("you@store"), email("me@store"), ALL),
        (uri("store"), uri("spiffe://a.store/me"), NONE),
        (uri("store"), uri("spiffe://other:1/store"), ALL),
        (uri("store"), dns("a.store"), ALL),
    ):
        add(f"{name} with {excluded} excluded", etcd, excluding(excluded), named(name))
    no_store = excluding(dns("store"))
    add("final dot without constraints", ALL, [], named(dns("a.store.")))
    add("final dot below an intermediate", NONE, [], no_store, named(dns("a.store.")))
    add("final dot in an intermediate", NONE, no_store, named(dns("a.store.")), [LOCALHOST])
    add("final dot in the constraining CA", ALL, [*no_store, *named(dns("a.store."))], [LOCALHOST])
    add("excluded CN", "client peer", no_store, [], common_name="a.store")
    add("excluded CN and name", NONE, no_store, named(dns("a.store")), common_name="a.store")
    only_store = [x509.NameConstraints([email("store")], None)]
    add("email in a subdomain", ALL, only_store, named(email("me@a.store")), exception=NONE)
    add("subject permitted", NONE, [ONLY_SUBJECT_LEAF], [LOCALHOST], exception=ALL)
    add("subject not permitted", NONE, [ONLY_SUBJECT_LEAF], [LOCALHOST], common_name="root")

    def policy(oid: str) -> x509.CertificatePolicies:
        return x509.CertificatePolicies([x509.PolicyInformation(x509.ObjectIdentifier(oid), None)])

    def required(after: int) -> x509.PolicyConstraints:
        return x509.PolicyConstraints(after, None)

    one, two, any_policy = policy("1.2.3.1"), policy("1.2.3.2"), policy("2.5.29.32.0")
    one_means_two = raw("2.5.29.33", "300c300a06032a030106032a0302")
    for name, etcd, *intermediates, leaf in (
        ("not required", ALL, [one], [two]),
        ("met", ALL, [required(0), one], [one]),
        ("missing", NONE, [required(0), one], []),
        ("different", NONE, [required(0), one], [two]),
        ("missing in the CA", NONE, [required(0)], [one]),
        ("any in the CA", ALL, [required(0), any_policy], [one]),
        ("any in the leaf", ALL, [required(0), one], [any_policy]),
        ("any is inhibited", NONE, [required(0), one, x509.InhibitAnyPolicy(0)], [any_policy]),
        ("any is inhibited later", ALL, [required(0), one, x509.InhibitAnyPolicy(1)], [any_policy]),
        ("required after one", NONE, [required(1)], []),
        ("required after two", ALL, [required(2)], []),
        ("required after two, in a longer chain", NONE, [required(2)], [], []),
        ("required by the leaf", NONE, [], [required(0)]),
        ("mapped", ALL, [required(0), one, one_means_two], [two]),
        ("mapped away", NONE, [required(0), one, one_means_two], [one]),
        ("mapping inhibited", NONE, [x509.PolicyConstraints(0, 0), one], [one, one_means_two], [two]),
        ("mapping inhibited later", ALL, [x509.PolicyConstraints(0, 1), one], [one, one_means_two], [two]),
    ):
        add(f"policy {name}", etcd, [], *intermediates, [LOCALHOST, *leaf])
    add("policy required by the root", ALL, [required(0)], [LOCALHOST])
    return cases


def _renewal_cases() -> list[Case]:
    """CAs that exist in several certificates with one key, as they do after renewal or cross-signing."""
    cases: list[Case] = []

    def root(**options: Any) -> Issued:
        return issue(f"renewed {len(cases)}", None, IS_CA, identified=True, **options)

    def add(name: str, etcd: str, chain: list[Issued], trusted: list[Issued], exception: str | None = None) -> None:
        cases.append(Case(f"renewal: {name}", chain, trusted, etcd, exception))

    def by_serial(issuer: Issued) -> Issued:
        """Issue a leaf as OpenSSL does for `authorityKeyIdentifier=issuer:always`."""
        parsed = x509.load_pem_x509_certificate(issuer.pem.encode())
        identifier = x509.AuthorityKeyIdentifier(None, [x509.DirectoryName(parsed.issuer)], parsed.serial_number)
        return issue("leaf", issuer._replace(key_id=None), LOCALHOST, identifier)

    old = root()
    add("CA with a new key identifier", ALL, [issue("leaf", old, LOCALHOST)], [root(key=old.key)])
    old = root()
    add("CA with a new serial number", ALL, [by_serial(old)], [root(key=old.key)])
    old = root()
    add("CA with a new serial number, old one included", ALL, [by_serial(old), old], [root(key=old.key)])
    add("CA with a new key", NONE, [by_serial(root())], [root()])
    old = root()
    add("renewed CA has expired", NONE, [by_serial(old)], [root(key=old.key, days=EXPIRED)])
    old = root()
    add("expired leaf", NONE, [issue("leaf", old, LOCALHOST, days=EXPIRED)], [root(key=old.key)])
    old = root(days=EXPIRED)
    add("expired CA is still in the file", ALL, [issue("leaf", old, LOCALHOST)], [old, root(key=old.key)])
    old = root(days=EXPIRED)
    add("only the expired CA", NONE, [issue("leaf", old, LOCALHOST)], [old, root()])
    old = root()
    via = issue("intermediate", old, IS_CA)
    add("CA above an intermediate", ALL, [issue("leaf", via, LOCALHOST), via], [root(key=old.key)])
    old = root()
    add("leaf forged under a genuine CA", NONE, [issue("leaf", root(), LOCALHOST), old], [root(key=old.key)])
    old = root()
    via = issue("intermediate", old, IS_CA)
    forged = issue("leaf", via._replace(key=root().key), LOCALHOST)
    add("leaf forged under a genuine intermediate", NONE, [forged, via], [root(key=old.key)])
    for name, exception in (("first", None), ("last", NONE)):
        trusted, other = root(), issue("intermediate", issue("stranger", None, IS_CA), IS_CA)
        both = [issue(other.name, trusted, IS_CA, key=other.key), other]
        chain = [issue("leaf", other, LOCALHOST), *(both if name == "first" else reversed(both))]
        add(f"cross-signed intermediate, trusted one {name}", ALL, chain, [trusted], exception)
    return cases


def _layout_cases(layout: str) -> list[Case]:
    cases: list[Case] = []
    same_subject, identified = layout == "same subject", layout == "key identifiers"

    def add(
        name: str,
        etcd: str,
        *extensions: x509.ExtensionType,
        names: x509.ExtensionType | None = LOCALHOST,
        common_name: str = "leaf",
        root: Callable[[str], Issued] = lambda name: issue(name, None, IS_CA, identified=identified),
        via: Callable[[Issued], Issued] | None = None,
        send: str = "leaf via",
        trust: str = "root",
        exception: str | None = None,
        **leaf: Any,
    ) -> None:
        parts = {"root": root(f"{layout} {len(cases)}")}
        parts["twin"] = issue(parts["root"].name, None, IS_CA, identified=identified)
        parts["stranger"] = issue("stranger", None, IS_CA)
        if via:
            parts["via"] = via(parts["root"])
        issuer = parts.get("via", parts["root"])
        subject = issuer.name if same_subject else common_name
        parts["leaf"] = issue(subject, issuer, *filter(None, [names]), *extensions, **leaf)
        parts["self"] = issue(f"{subject} {len(cases)}" if trust == "self" else subject, None, LOCALHOST)
        trusted = [parts[trust]]
        if layout == "twin CAs":  # one on each side, whichever OpenSSL tries first
            trusted = [parts["twin"], *trusted, issue(parts["root"].name, None, IS_CA)]
        chain = [parts[part] for part in send.split() if part in parts]
        cases.append(Case(f"{layout}: {name}", chain, trusted, etcd, exception))

    def ca(*extensions: x509.ExtensionType, **options: Any) -> Callable[[str], Issued]:
        return lambda name: issue(name, None, *extensions, identified=identified, **options)

    def intermediate(*extensions: x509.ExtensionType, **options: Any) -> Callable[[Issued], Issued]:
        return lambda root: issue(f"{root.name} intermediate", root, *extensions, **options)

    def permitted(domain: str) -> x509.NameConstraints:
        return x509.NameConstraints([x509.DNSName(domain)], None)

    needs_own_subject = NONE if same_subject else None

    add("ordinary", ALL, NOT_CA, key_usage(0), eku(Usage.SERVER_AUTH, Usage.CLIENT_AUTH))
    add("root included", ALL, send="leaf root")
    add("unrelated certificate included", ALL, send="leaf stranger")
    add("unknown CA", NONE, trust="stranger")
    add("unknown CA included", NONE, trust="stranger", send="leaf root")
    add("CA with a trusted name and another key", NONE, trust="twin")
    add("CA with a trusted name and another key included", NONE, trust="twin", send="leaf root")
    add("self-signed", NONE, send="self")
    add("self-signed, followed by a valid chain", NONE, send="self leaf root")
    add("self-signed and trusted", ALL, send="self", trust="self")
    add("leaf trusted directly", ALL, trust="leaf")
    add("expired", NONE, days=EXPIRED)
    add("not yet valid", NONE, days=FUTURE)
    add("expired CA", NONE, root=ca(IS_CA, days=EXPIRED))

    add("encipherment only", ALL, ENCIPHERMENT, key=rsa_key(2048))
    add("encipherment only, ECDSA", ALL, ENCIPHERMENT)
    add("encipherment only, expired", NONE, ENCIPHERMENT, key=rsa_key(2048), days=EXPIRED)
    add("any usage", ALL, eku(Usage.ANY_EXTENDED_KEY_USAGE))
    add("any usage, unknown CA", NONE, eku(Usage.ANY_EXTENDED_KEY_USAGE), trust="twin")
    add("server usage", "server", eku(Usage.SERVER_AUTH))
    add("client usage", "client peer", eku(Usage.CLIENT_AUTH))
    add("code signing", NONE, eku(Usage.CODE_SIGNING))
    add("server gated crypto", NONE, SERVER_GATED_CRYPTO)
    add("CA for server gated crypto", NONE, root=ca(IS_CA, SERVER_GATED_CRYPTO))
    add("Netscape server type", ALL, raw("2.16.840.1.113730.1.1", "03020640"))
    add("CA for any usage", ALL, root=ca(IS_CA, eku(Usage.ANY_EXTENDED_KEY_USAGE)))
    add("CA for servers", "server", root=ca(IS_CA, eku(Usage.SERVER_AUTH)))
    add("unknown critical extension", NONE, UNKNOWN_CRITICAL)
    add("CA with unknown critical extension", NONE, root=ca(IS_CA, UNKNOWN_CRITICAL))
    add("leaf is a CA", ALL, IS_CA)
    add("root is not a CA", NONE, root=ca(NOT_CA))
    add("root without extensions for signing", NONE, root=ca(LOCALHOST))
    add("root may not sign", NONE, root=ca(IS_CA, key_usage(0)))
    add("root without basic constraints", NONE, root=ca(key_usage(5)), exception=None if same_subject else ALL)

    netscape_ca = raw("2.16.840.1.113730.1.1", "03020204")
    add("root with only a Netscape CA type", NONE, root=ca(netscape_ca), exception=None if same_subject else ALL)
    add("intermediate with only a Netscape CA type", NONE, via=intermediate(netscape_ca))

    add("intermediate", ALL, via=intermediate(IS_CA))
    add("intermediate out of order", ALL, via=intermediate(IS_CA), send="leaf root via")
    add("intermediate trusted directly", ALL, via=intermediate(IS_CA), send="leaf", trust="via")
    add("intermediate named like the root", ALL, via=lambda root: issue(root.name, root, IS_CA))
    add("intermediate missing", NONE, via=intermediate(IS_CA), send="leaf")
    add("intermediate expired", NONE, via=intermediate(IS_CA, days=EXPIRED))
    add("intermediate is not a CA", NONE, via=intermediate(NOT_CA))
    add("intermediate without basic constraints", NONE, via=intermediate(key_usage(5)))
    add("intermediate of version 1", NONE, via=intermediate(legacy="v1"))
    add("intermediate may not sign", NONE, via=intermediate(IS_CA, key_usage(0)))
    add("intermediate for clients", "client peer", via=intermediate(IS_CA, eku(Usage.CLIENT_AUTH)))
    add("path too long", NONE, root=ca(x509.BasicConstraints(ca=True, path_length=0)), via=intermediate(IS_CA))
    add(
        "path too long by an intermediate named like the root",
        NONE,
        root=ca(x509.BasicConstraints(ca=True, path_length=0)),
        via=lambda root: issue(root.name, root, IS_CA),
        exception=ALL if identified else None,
    )

    add("name permitted", ALL, root=ca(IS_CA, permitted("localhost")))
    add("name not permitted", NONE, root=ca(IS_CA, permitted("store")))
    add("name excluded", NONE, root=ca(IS_CA, x509.NameConstraints(None, [x509.DNSName("localhost")])))
    add(
        "wildcard covers an excluded name",
        NONE,
        names=san("localhost", "*.a.store"),
        root=ca(IS_CA, x509.NameConstraints(None, [x509.DNSName("b.a.store")])),
    )
    add("policy not met", NONE, via=intermediate(IS_CA, x509.PolicyConstraints(0, None)))
    add("CN outside constraints", "client peer", names=None, common_name="a.b", root=ca(IS_CA, permitted("store")))
    add("host name only in CN", "client peer", names=None, common_name="localhost")
    add("own address", "client peer", names=san("IP:127.0.0.1"))
    add("IPv4-mapped address", NONE, names=san("IP:::ffff:127.0.0.1"), exception="client peer")
    add("other address", "client", names=san("IP:127.0.0.2"))
    add("other address and own name", ALL, names=san("IP:127.0.0.2", "localhost"))
    add("own name before a NUL", "client", names=san("localhost\0.store"))
    add("network as address", NONE, names=san("localhost", "IP:127.0.0.0/8"))

    add("P-384", ALL, key=ec.generate_private_key(ec.SECP384R1()))
    add("P-521 CA", ALL, root=ca(IS_CA, key=ec.generate_private_key(ec.SECP521R1())))
    add("RSA CA", ALL, root=ca(IS_CA, key=rsa_key(2048)))
    add("Ed25519", ALL, key=ed25519.Ed25519PrivateKey.generate())
    add("Ed25519 CA", ALL, root=ca(IS_CA, key=ed25519.Ed25519PrivateKey.generate()))
    add("RSA-1024", ALL, key=rsa_key(1024), exception=NONE)
    add("RSA-1024 CA", ALL, root=ca(IS_CA, key=rsa_key(1024)), exception=NONE)
    add("SHA-1", NONE, legacy="sha1")
    add("SHA-1 intermediate", NONE, via=intermediate(IS_CA, legacy="sha1"))
    add("SHA-1 root", ALL, root=ca(IS_CA, legacy="sha1"))
    add("root with serial number 0", ALL, root=ca(IS_CA, legacy="serial 0"))
    add("negative serial number", NONE, legacy="serial -1", exception=None if same_subject else ALL)
    add("version 1", "client peer", names=None, legacy="v1", exception=needs_own_subject)
    add("version 1 root", ALL, root=ca(legacy="v1"), exception=needs_own_subject)
    add("explicit CA:FALSE, invalid in DER", ALL, raw("2.5.29.19", "3003010100"))
    return cases


# The subject alternative name, the host that the client dials, and whether they match.
HOST_NAMES = [
    ("a.store", "a.store", True),
    ("a.store", "A.Store", True),
    ("A.STORE", "a.store", True),
    ("a.store", "a.store.", True),
    ("a.store.", "a.store", False),
    ("a.store.", "a.store.", True),
    ("a.store", "b.store", False),
    ("a.store", "b.a.store", False),
    ("a.store", ".store", False),
    (".store", "a.store", False),
    ("a.store\0.other", "a.store", False),
    ("*.store", "a.store", True),
    ("*.store", "a.store.", True),
    ("*.store", "store", False),
    ("*.store", ".store", False),
    ("*.store", "a.b.store", False),
    ("*.store", "-a.store", False),
    ("*.store.", "a.store.", False),
    ("*.my_app.store", "etcd_1.my_app.store", True),
    ("*.b.store", "xn--bcher-kva.b.store", True),
    ("etcd_1", "etcd_1", True),
    ("*", "store", False),
    ("a*.b.store", "a1.b.store", False),
    ("a.*.store", "a.b.store", False),
    ("*.*.store", "a.b.store", False),
    ("IP:127.0.0.1", "127.0.0.1", True),
    ("IP:127.0.0.1", "127.0.0.2", False),
    ("IP:127.0.0.1", "127.1", False),
    ("IP:127.0.0.1", "127.0.0.01", False),
    ("IP:127.0.0.1", "localhost", False),
    ("IP:127.0.0.1", "::ffff:127.0.0.1", True),
    ("IP:::1", "0:0:0:0:0:0:0:1", True),
    ("IP:::1", "127.0.0.1", False),
    ("127.0.0.1", "127.0.0.1", False),
    ("*.0.0.1", "127.0.0.1", False),
]


@cache
def host_cases() -> list[Case]:
    """The common name is always the host, and must never count."""
    root = issue("hosts", None, IS_CA)

    def case(name: str, host: str, etcd: str, exception: str | None = None) -> Case:
        return Case(f"{name!r} for {host}", [issue(host, root, san(name))], [root], etcd, exception, host)

    cases = [case(name, host, "server" if matches else NONE) for name, host, matches in HOST_NAMES]
    return [*cases, case("IP:::ffff:127.0.0.1", "127.0.0.1", NONE, exception="server")]
