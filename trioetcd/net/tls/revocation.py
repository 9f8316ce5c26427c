"""Enforces a certificate revocation list (CRL), on new connections and on open ones."""

import socket
from collections.abc import Callable
from contextlib import suppress
from weakref import WeakSet

from trioetcd.config.tls import NamedFile
from trioetcd.log import Logger
from trioetcd.net.tls.files import BadFile, ReadFile, Revocations, read_revoked
from trioetcd.net.tls.reasons import TlsFailure
from trioetcd.net.tls.reloading import Reloaded
from trioetcd.net.tls.secure_socket import SecureSocket


class RevocationList:
    """It is reloaded apart from the other TLS files, so that a bad certificate file cannot delay a revocation."""

    def __init__(
        self, file: NamedFile | None, *, read: ReadFile, note_failure: Callable[[BadFile], object], log: Logger
    ) -> None:
        """Without a file, nothing is revoked. Raises `BadFile` if it cannot be used."""
        self._has_file = file is not None
        self._log = log
        self._enforced: Revocations | None = None
        self._list = Reloaded(
            [*filter(None, [file])],
            lambda: Revocations() if file is None else read_revoked(file, read),
            note_failure=note_failure,
        )
        self._admitted: WeakSet[SecureSocket] = WeakSet()

    def admit(self, secure: SecureSocket) -> None:
        """Raise `TlsFailure` if the remote certificate is revoked. Otherwise, `enforce` covers the connection."""
        if not self._has_file:
            return
        if revoked := self._list.current().serial_numbers.intersection(secure.session.serial_numbers):
            raise TlsFailure(f"certificate serial {min(revoked):x} revoked: {secure.session.certificate}")
        self._admitted.add(secure)

    def enforce(self) -> Revocations:
        """Return the current list. If it has changed, first shut down the connections that it revokes."""
        current = self._list.current()
        if current is not self._enforced:
            self._enforced = current
            revoked = [one for one in self._admitted if current.serial_numbers.intersection(one.session.serial_numbers)]
            if still_open := [one for one in revoked if one.fileno() >= 0]:
                self._log.warning("closing the connections of revoked certificates", count=len(still_open))
            for secure in still_open:
                with suppress(OSError):  # the remote side has just closed it
                    secure.shutdown(socket.SHUT_RDWR)  # its task notices, and closes it
        return current
