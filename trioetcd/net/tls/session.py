"""The interface to the TLS state of one connection, and its implementation for a caller's `ssl.SSLContext`."""

import ssl
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol

from trioetcd.net.tls.certificate import Certificate
from trioetcd.net.tls.reasons import TlsFailure, explain
from trioetcd.util.host_names import without_zone

RECORD_BYTES_MAX: Final = 16_384
ENCRYPT_BYTES_MAX: Final = 65_536
"""The most plaintext per `encrypt` call. It bounds what a connection buffers when its socket is full."""


class TlsSession(Protocol):
    """Converts between plaintext and TLS records, without I/O. Methods raise `TlsFailure`."""

    protocol: str | None = None
    """The protocol negotiated with ALPN."""
    certificate: Certificate | None = None
    """The remote side's certificate, if this package verified it."""
    serial_numbers: Sequence[int] = ()
    """The serial numbers of `certificate` and of the certificates sent with it."""
    presented: object = None
    """Keeps the listener's record of `certificate` alive for as long as the connection."""
    is_ended: bool = False
    """Whether the remote side has finished sending."""

    def handshake(self, received: bytes) -> bool:
        """Advance the handshake. Return True once it is complete and the remote side is verified."""

    def decrypt(self, received: bytes) -> bytes:
        """Return the plaintext of all complete records. A partial record is kept for the next call."""

    def encrypt(self, data: bytes | memoryview) -> bytes:
        """Return the records for `data`, which must not be empty."""

    def take_output(self) -> bytes:
        """Return pending handshake messages and alerts."""

    def close(self) -> None:
        """Queue a close_notify alert, unless the session has failed. Receiving remains possible."""


class StandardSession(TlsSession):
    """A client session that the `ssl` module verifies, exactly as the context's owner configured it."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=without_zone(host))

    def handshake(self, received: bytes) -> bool:
        self._incoming.write(received)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise _failure(error) from error
        self.protocol = self._tls.selected_alpn_protocol()
        return True

    def decrypt(self, received: bytes) -> bytes:
        self._incoming.write(received)
        parts = []
        try:
            while self._incoming.pending and not self.is_ended:
                parts.append(self._tls.read(RECORD_BYTES_MAX))
                self.is_ended = not parts[-1]
        except ssl.SSLWantReadError:
            pass  # the rest of the record has not arrived yet
        except ssl.SSLZeroReturnError:
            self.is_ended = True
        except ssl.SSLError as error:
            raise _failure(error) from error
        return b"".join(parts)

    def encrypt(self, data: bytes | memoryview) -> bytes:
        try:
            self._tls.write(data)
        except ssl.SSLError as error:
            raise _failure(error) from error
        return self._outgoing.read()

    def take_output(self) -> bytes:
        return self._outgoing.read()

    def close(self) -> None:
        with suppress(ssl.SSLError, ValueError):  # `unwrap` also tries to read the remote side's close_notify
            self._tls.unwrap()


def _failure(error: ssl.SSLError) -> TlsFailure:
    if isinstance(error, ssl.SSLCertVerificationError):
        return TlsFailure(f"the server certificate is not accepted: {error.verify_message.rstrip('.')}")
    return TlsFailure(explain((error.reason or str(error)).lower().replace("_", " ")))
