"""Checks host names and addresses against the name constraints of a CA (RFC 5280, section 4.2.1.10).

A client rejects a certificate if any of its names is forbidden, even one that the client does not connect to.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from cryptography import x509

from trioetcd.net.tls.constraints import is_within, overlaps
from trioetcd.tools.certificates.issuing import is_signed_by


class PermittedNames:
    """The constraints of the CA `signer`, and of its issuers among `trusted`."""

    def __init__(self, signer: x509.Certificate, trusted: Sequence[x509.Certificate]) -> None:
        chain = [signer]
        while issuer := next((one for one in trusted if one not in chain and is_signed_by(chain[-1], [one])), None):
            chain.append(issuer)
        extensions = (extension.value for one in chain for extension in one.extensions)
        self._constraints = [one for one in extensions if isinstance(one, x509.NameConstraints)]

    def violation(self, names: Iterable[x509.GeneralName]) -> str | None:
        """Describe the first forbidden name, or return None."""
        for name in names:
            for one in self._constraints:
                if isinstance(name, x509.DNSName | x509.IPAddress) and not _allows(one, name):
                    return f"the name constraints of the CA do not allow {name.value} ({_describe(one)})"
        return None


def _allows(constraints: x509.NameConstraints, name: x509.DNSName | x509.IPAddress) -> bool:
    permitted: list[Any] = [one.value for one in constraints.permitted_subtrees or () if type(one) is type(name)]
    excluded: list[Any] = [one.value for one in constraints.excluded_subtrees or () if type(one) is type(name)]
    if isinstance(name, x509.DNSName):
        is_permitted = any(is_within(name.value.lower(), subtree.lower()) for subtree in permitted)
        is_excluded = any(overlaps(name.value.lower(), subtree.lower()) for subtree in excluded)
    else:
        is_permitted = any(name.value in network for network in permitted)
        is_excluded = any(name.value in network for network in excluded)
    return (is_permitted or not permitted) and not is_excluded


def _describe(constraints: x509.NameConstraints) -> str:
    lists = {"permitted": constraints.permitted_subtrees, "excluded": constraints.excluded_subtrees}
    return "; ".join(
        f"{kind}: {', '.join(str(one.value) for one in subtrees)}" for kind, subtrees in lists.items() if subtrees
    )
