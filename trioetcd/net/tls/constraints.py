"""The rules for name constraints and certificate policies that Go applies and OpenSSL does not.

A `path` has already been validated by a library, and runs from the leaf to the trusted certificate. These rules can
only reject it. OpenSSL's own policy check is unusable here: pyOpenSSL cannot give it the set of acceptable policies,
and without that set it also rejects paths that meet their requirement.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final
from urllib.parse import urlsplit

from trioetcd.net.tls.certificate import DNS_NAME, SUBJECT_ALT_NAME, Certificate, elements, first

# Object identifiers, DER-encoded.
_NAME_CONSTRAINTS: Final = bytes.fromhex("551d1e")
_POLICIES: Final = bytes.fromhex("551d20")
_POLICY_MAPPINGS: Final = bytes.fromhex("551d21")
_POLICY_CONSTRAINTS: Final = bytes.fromhex("551d24")
_INHIBIT_ANY_POLICY: Final = bytes.fromhex("551d36")
_ANY_POLICY: Final = bytes.fromhex("551d2000")

# ASN.1 tags.
_EXCLUDED: Final = 0xA1
_EMAIL: Final = 0x81
_URI: Final = 0x86
_REQUIRE_EXPLICIT_POLICY: Final = 0x80
_INHIBIT_POLICY_MAPPING: Final = 0x81

_LABEL: Final = re.compile(r"[!-~]+")


def violation(path: Sequence[Certificate]) -> str | None:
    """Describe a constraint that the path violates, or return None."""
    try:
        return _name_violation(path) or _policy_violation(path)
    except ValueError as error:
        return f"has a malformed name, constraint or policy in its chain: {error}"


def _name_violation(path: Sequence[Certificate]) -> str | None:
    """OpenSSL compares names as text, so a final dot or a wildcard would evade an exclusion."""
    for depth, authority in enumerate(path):
        if _NAME_CONSTRAINTS not in authority.extensions:
            continue
        excluded = list(_excluded(authority))
        for certificate in path[:depth]:
            for kind, domain in _domains(certificate):
                if domain and not all(map(_LABEL.fullmatch, domain.split("."))):
                    return f"has the malformed name {domain[:100]!r}, which a CA with name constraints must not sign"
                if any(tag == kind and overlaps(domain, subtree) for tag, subtree in excluded):
                    return f"has the name {domain[:100]!r}, which the name constraints of its CA exclude"
    return None


def _excluded(authority: Certificate) -> Iterator[tuple[int, str]]:
    """Yield the type and the lowercase name of each excluded subtree."""
    for _, subtree in elements(dict(authority.items(_NAME_CONSTRAINTS)).get(_EXCLUDED, b"")):
        (tag, name), *_distances = elements(subtree)
        yield tag, name.decode("latin-1").lower()


def _domains(certificate: Certificate) -> Iterator[tuple[int, str]]:
    """Yield the type and the lowercase domain of each subject alternative name that contains a domain."""
    for tag, value in certificate.items(SUBJECT_ALT_NAME):
        name = value.decode("latin-1").lower()
        if tag == DNS_NAME:
            yield tag, name
        elif tag == _EMAIL:
            yield tag, name.rpartition("@")[2]
        elif tag == _URI:
            yield tag, urlsplit(name).hostname or ""


def is_within(domain: str, subtree: str) -> bool:
    """Return whether the domain is in the subtree. Both are lowercase. A leading dot leaves out the subtree's root."""
    if not subtree or subtree.startswith("."):
        return domain.endswith(subtree)
    return f".{domain}".endswith(f".{subtree}")


def overlaps(domain: str, subtree: str) -> bool:
    """Return whether the domain is in the subtree, or is a wildcard that matches the root of the subtree."""
    if is_within(domain, subtree):
        return True
    return domain.startswith("*") and "." in domain and domain.partition(".")[2] == subtree.partition(".")[2]


def _policy_violation(path: Sequence[Certificate]) -> str | None:
    """Process the policies as in RFC 5280, section 6.1.

    Every policy is acceptable to us, so it only matters whether the valid policy tree is empty. Its deepest level is
    enough to decide that.
    """
    if not any(_POLICY_CONSTRAINTS in certificate.extensions for certificate in path):
        return None
    explicit_policy = policy_mapping = inhibit_any_policy = len(path)  # the RFC's counters, which apply at zero
    valid = expected = {_ANY_POLICY}
    for depth in reversed(range(len(path) - 1)):
        certificate = path[depth]
        is_rollover = depth > 0 and certificate.subject == certificate.issuer
        policies = {first(information) for _, information in certificate.items(_POLICIES)}
        valid = (policies if _ANY_POLICY in expected else policies & expected) - {_ANY_POLICY}
        if _ANY_POLICY in policies and (inhibit_any_policy > 0 or is_rollover):
            valid |= expected
        expected = _mapped(valid, certificate, is_allowed=policy_mapping > 0)

        step = 0 if is_rollover else 1
        limits = {tag: int.from_bytes(value) for tag, value in certificate.items(_POLICY_CONSTRAINTS)}
        explicit_policy = min(explicit_policy - step, limits.get(_REQUIRE_EXPLICIT_POLICY, len(path)))
        policy_mapping = min(policy_mapping - step, limits.get(_INHIBIT_POLICY_MAPPING, len(path)))
        inhibit_any_policy -= step
        if (limit := certificate.extensions.get(_INHIBIT_ANY_POLICY)) is not None:
            inhibit_any_policy = min(inhibit_any_policy, int.from_bytes(first(limit)))
    if valid or explicit_policy > 0:
        return None
    return "lacks a certificate policy that its whole chain allows, which requireExplicitPolicy demands"


def _mapped(policies: set[bytes], authority: Certificate, *, is_allowed: bool) -> set[bytes]:
    """Return the policies that the certificates below a CA may assert."""
    expected, replaced = set(), set()
    for _, mapping in authority.items(_POLICY_MAPPINGS):
        (_, source), (_, target) = elements(mapping)
        if _ANY_POLICY in (source, target):
            raise ValueError("anyPolicy cannot be mapped")
        replaced.add(source)
        if is_allowed and policies & {source, _ANY_POLICY}:
            expected.add(target)
    return expected | (policies - replaced)
