"""Builds a client's TLS settings from flags such as --cacert, --cert and --key."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import TYPE_CHECKING

from trioetcd.cli.input_file import rereadable

if TYPE_CHECKING:
    from trioetcd.client import Tls


def client_tls(
    ca: str, cert: str, key: str, *, skips_verify: bool = False, is_clear: bool = True
) -> Tls | ssl.SSLContext | None:
    """Build the TLS settings, or return None if endpoints default to plaintext. Raises ValueError if invalid."""
    if bool(cert) != bool(key):
        raise ValueError("--cert and --key must be used together")
    ca, cert, key = (name and str(rereadable(Path(name), in_memory=True)) for name in (ca, cert, key))
    if not skips_verify:
        from trioetcd.client import Tls  # noqa: PLC0415 # keeps --help fast

        return Tls(ca=ca or None, cert=cert or None, key=key or None) if ca or cert or not is_clear else None
    from trioetcd.client.transport.secure import PrivateContext  # noqa: PLC0415 # as above

    context = PrivateContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if cert:
        from trioetcd.config.tls import NamedFile  # noqa: PLC0415 # as above
        from trioetcd.net.tls.files import BadFile, as_file, read_certificates, read_key  # noqa: PLC0415 # as above

        try:
            chain = read_certificates(NamedFile("--cert", Path(cert)), Path.read_bytes)
            pem = "".join([*chain, read_key(NamedFile("--key", Path(key)), Path.read_bytes)])
            with as_file(pem.encode()) as path:
                context.load_cert_chain(path)
        except (BadFile, ssl.SSLError, OSError) as error:
            raise ValueError(f"--cert {cert} and --key {key} cannot be used: {error}") from error
    return context
