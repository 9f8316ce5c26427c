"""TLS sessions on pyOpenSSL.

The handshake uses pyOpenSSL's public API. Records go directly through the OpenSSL binding beneath it, because the
public methods double the CPU time per record: each one allocates a buffer and polls for errors. This module is the
only user of pyOpenSSL's private attributes.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from cryptography.hazmat.bindings.openssl.binding import Binding
from OpenSSL import SSL, crypto

from trioetcd.net.tls.names import parse_address
from trioetcd.net.tls.reasons import TlsFailure, explain
from trioetcd.net.tls.session import ENCRYPT_BYTES_MAX, RECORD_BYTES_MAX, TlsSession
from trioetcd.net.tls.verification import Trust, Verification
from trioetcd.util.host_names import to_dial

_ffi: Final[Any] = Binding().ffi
_lib: Final[Any] = Binding().lib
_NULL: Final = _ffi.NULL
_unpack: Final = _ffi.unpack
_bio_read: Final = _lib.BIO_read
_bio_write: Final = _lib.BIO_write
_bio_size: Final = _lib.BIO_get_mem_data
_ssl_read: Final = _lib.SSL_read
_ssl_write: Final = _lib.SSL_write
_clear_errors: Final = _lib.ERR_clear_error
"""A failed signature check leaves entries in the thread's error queue. OpenSSL 3 would then report the next incomplete
read as fatal, on any connection."""

_BUFFER_BYTES: Final = ENCRYPT_BYTES_MAX + RECORD_BYTES_MAX


class Context:
    """Creates sessions. They share one scratch buffer, so all of them must be used from the same thread.

    If `trust` is None, the remote side is not verified. `protocols` is the ALPN list, in order of preference.
    """

    def __init__(self, context: SSL.Context, trust: Trust | None, protocols: Sequence[str]) -> None:
        self._context = context
        self._trust = trust
        self._buffer = _ffi.new("char[]", _BUFFER_BYTES)
        context.clear_mode(_lib.SSL_MODE_ENABLE_PARTIAL_WRITE)  # `encrypt` must consume all of its input
        context.set_mode(SSL.MODE_RELEASE_BUFFERS)  # saves 34 kB per idle connection
        # Verification runs once, in the first handshake. Resumption would skip it, and renegotiation could replace
        # the verified certificate.
        context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
        context.set_options(SSL.OP_NO_TICKET | SSL.OP_NO_RENEGOTIATION)
        if trust is not None:
            trust.install(context)
            context.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT, _verify_callback)
        if names := [name.encode() for name in protocols]:
            context.set_alpn_protos(names)
            context.set_alpn_select_callback(
                lambda _, offered: next((name for name in names if name in offered), SSL.NO_OVERLAPPING_PROTOCOLS)
            )

    def accept(self) -> TlsSession:
        connection = SSL.Connection(self._context)
        connection.set_accept_state()
        return self._session(connection, None)

    def connect(self, host: str) -> TlsSession:
        """Create a client session. Raises `TlsFailure` if `host` cannot be encoded as a server name."""
        connection = SSL.Connection(self._context)
        connection.set_connect_state()
        if parse_address(host) is None:  # SNI permits neither addresses nor a trailing dot (RFC 6066, section 3)
            try:
                host = to_dial(host).encode("idna").decode()  # the codec checks the lengths of its labels
            except UnicodeError as error:
                raise TlsFailure(f"{host!r} is not a valid host name: {error}") from error
            connection.set_tlsext_host_name(host.removesuffix(".").encode())
        return self._session(connection, host)

    def _session(self, connection: SSL.Connection, host: str | None) -> TlsSession:
        verification = None if self._trust is None else Verification(self._trust, host)
        connection.set_app_data(verification)
        return _OpenSslSession(connection, verification, self._buffer)


def _verify_callback(connection: SSL.Connection, certificate: crypto.X509, code: int, depth: int, ok: int) -> bool:
    if ok:
        return True
    _clear_errors()
    verification: Verification = connection.get_app_data()
    return verification.permits(certificate, code, depth)


class _OpenSslSession(TlsSession):
    def __init__(self, connection: SSL.Connection, verification: Verification | None, buffer: Any) -> None:
        self.is_ended = False
        self._connection = connection  # owns the three pointers below
        self._ssl = connection._ssl  # noqa: SLF001 # see the module docstring
        self._incoming = connection._into_ssl  # noqa: SLF001
        self._outgoing = connection._from_ssl  # noqa: SLF001
        self._raise_error = connection._raise_ssl_error  # noqa: SLF001
        self._verification = verification
        self._buffer = buffer

    def handshake(self, received: bytes) -> bool:
        connection = self._connection
        try:
            if received:
                connection.bio_write(received)
            connection.do_handshake()
        except SSL.WantReadError:
            return False
        except SSL.ZeroReturnError as error:
            raise ConnectionResetError("the remote side closed the connection during the TLS handshake") from error
        except SSL.Error as error:
            rejection = None if self._verification is None else self._verification.rejection
            raise TlsFailure(rejection or explain(reason_of(error))) from error
        if self._verification is not None:
            try:
                self.certificate, self.serial_numbers = self._verification.finish(connection)
            except TlsFailure:
                self.take_output()  # discard our last handshake messages, which may include the client certificate
                raise
            finally:
                _clear_errors()
        self.protocol = connection.get_alpn_proto_negotiated().decode("latin-1") or None
        return True

    def decrypt(self, received: bytes) -> bytes:
        incoming, buffer = self._incoming, self._buffer
        _bio_write(incoming, received, len(received))
        parts = []
        while (size := _ssl_read(self._ssl, buffer, RECORD_BYTES_MAX)) > 0:
            parts.append(_unpack(buffer, size))
            if not _bio_size(incoming, _NULL):
                break
        else:
            self._check(size)
        return b"".join(parts)

    def encrypt(self, data: bytes | memoryview) -> bytes:
        result = _ssl_write(self._ssl, data if type(data) is bytes else _ffi.from_buffer(data), len(data))
        if result <= 0:
            self._check(result)
            raise BrokenPipeError("the TLS session cannot send")
        return self.take_output()

    def take_output(self) -> bytes:
        size = _bio_read(self._outgoing, self._buffer, _BUFFER_BYTES)
        if size <= 0:
            return b""
        output: bytes = _unpack(self._buffer, size)
        return output if size < _BUFFER_BYTES else output + self.take_output()

    def close(self) -> None:
        with suppress(SSL.Error):  # the session has failed, or close_notify was already sent
            self._connection.shutdown()

    def _check(self, result: int) -> None:
        """Interpret the result of a read or write that transferred nothing."""
        try:
            self._raise_error(self._ssl, result)
        except SSL.WantReadError:
            pass  # the rest of the record has not arrived yet
        except SSL.ZeroReturnError:
            self.is_ended = True
        except SSL.Error as error:
            raise TlsFailure(explain(reason_of(error))) from error


def reason_of(error: Exception) -> str:
    """Return the root cause from the OpenSSL error stack of a pyOpenSSL exception."""
    match error.args:
        case [[[_library, _function, str(reason)], *_]]:
            return reason
    return repr(error)
