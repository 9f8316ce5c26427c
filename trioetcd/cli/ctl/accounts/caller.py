"""Finds the user as whom a command acts. No RPC returns that."""

import ssl
from pathlib import Path

from trioetcd.cli.ctl.settings import Settings
from trioetcd.cli.input_file import rereadable


def caller_name(settings: Settings) -> str | None:
    """Return the user that the token, the password or the certificate names, in the server's order of precedence."""
    if settings.token:
        return _token_user(settings.token)
    if settings.credentials is not None:
        return settings.credentials[0]
    return _common_name(Path(settings.certificate)) if settings.certificate else None


def _token_user(token: str) -> str | None:
    import jwt  # noqa: PLC0415 # slow, and rarely needed

    try:
        name = jwt.decode(token, options={"verify_signature": False}).get("username")  # the server has verified it
    except jwt.InvalidTokenError:  # a simple token does not name its user
        return None
    return name if isinstance(name, str) else None


def _common_name(path: Path) -> str | None:
    from trioetcd.config.tls import NamedFile  # noqa: PLC0415 # as above
    from trioetcd.net.tls.certificate import parse_certificate  # noqa: PLC0415
    from trioetcd.net.tls.files import BadFile, read_certificates  # noqa: PLC0415

    try:
        leaf, *_ = read_certificates(NamedFile("--cert", rereadable(path, in_memory=True)), Path.read_bytes)
    except BadFile:  # the connection has not needed it, so it has no TLS
        return None
    return parse_certificate(ssl.PEM_cert_to_DER_cert(leaf)).common_name
