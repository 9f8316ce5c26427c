"""A `Store` under a prefix of an S3 bucket. obstore reads the endpoint and credentials from the `AWS_*` variables.

obstore can measure the progress of a download, but not of an upload. The timeout of an upload therefore depends on its
size and on the speed of earlier uploads, and grows after each attempt that times out.
"""

from __future__ import annotations  # noqa: TID251 # the method `list` hides the builtin

import errno
import os
import re
import tempfile
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from datetime import timedelta
from io import BufferedIOBase
from typing import Any, Final

from obstore.exceptions import AlreadyExistsError, BaseError, GenericError, PermissionDeniedError
from obstore.store import S3Store

from trioetcd.tools.backup.stores import Outage, Piece

_STALL: Final = timedelta(seconds=30)
_UPLOAD_BYTES_PER_SECOND: Final = (35_000, 250_000)
"""The lowest and the highest speed that a timeout demands."""
_PART_BYTES: Final = 5 << 20
_PARTS_AT_ONCE: Final = 4
_CHUNK_BYTES: Final = 16 << 10
_REFUSED: Final = re.compile(
    r"status code: (?!408|429)[34]\d\d(?!.*RequestTimeout)|^(?!.*status code: ).*(redirect|certificate)", re.IGNORECASE
)
"""Failures that a retry cannot fix. obstore has no exception types for them.

If there is a status, it decides, because the body that follows may name the bucket and the key.
"""
_UNSUPPORTED: Final = re.compile(r"status code: 501|<Code>NotImplemented</Code>")
_PROBE: Final = "write-test"


class Bucket:
    def __init__(self, url: str, *, sends_checksums: bool = True) -> None:
        """`url` is `s3://BUCKET` or `s3://BUCKET/PREFIX`. As in the AWS CLI, the prefix is not percent-decoded.

        A bucket with Object Lock rejects uploads without a checksum.
        """
        self._url = url.rstrip("/")
        self._config: Any = {"checksum_algorithm": "SHA256"} if sends_checksums else {}
        self._sends_condition = True
        self._clients: dict[timedelta, S3Store] = {}
        self._bytes_per_second: float = _UPLOAD_BYTES_PER_SECOND[1]
        with self._errors(""):
            self._client = self._client_with(_STALL)

    def _client_with(self, stall: timedelta) -> S3Store:
        """Return a client that waits this long for a response to begin, including the upload, or to continue."""
        if stall not in self._clients:
            name, _, prefix = self._url.removeprefix("s3://").partition("/")
            self._clients[stall] = S3Store(
                name,
                prefix=prefix or None,
                config=self._config,
                # Plain HTTP is used only if the operator's endpoint asks for it.
                client_options={"allow_http": True, "timeout": timedelta(days=1), "read_timeout": stall},
                retry_config={"max_retries": 3, "retry_timeout": _STALL},
            )
        return self._clients[stall]

    def locate(self, name: str = "") -> str:
        return f"{self._url}/{name}" if name else self._url

    def list(self, folder: str = "") -> list[str]:
        with self._errors(folder):
            found = self._client.list_with_delimiter(folder or None)
        paths = (*found["common_prefixes"], *(one["path"] for one in found["objects"]))
        return [path.rpartition("/")[2] for path in paths]

    def sizes(self, folder: str) -> dict[str, int]:
        with self._errors(folder):
            found = self._client.list_with_delimiter(folder)
        return {one["path"].rpartition("/")[2]: one["size"] for one in found["objects"]}

    def read(self, name: str, start: int, end: int) -> Piece:
        chunks: list[bytes] = []
        with self._errors(name):
            try:
                response = self._client.get(name, options={"range": (start, end)})
            except GenericError as error:
                if "status code: 416" in str(error):  # an empty object has no valid range
                    return Piece(b"", 0)
                raise
            total_bytes = response.meta["size"]
            try:
                for chunk in response.stream(_CHUNK_BYTES):
                    chunks.append(chunk)  # noqa: PERF402 # an error keeps the earlier chunks
            except GenericError:
                if not chunks:
                    raise
        return Piece(b"".join(chunks), total_bytes)

    def create(self, name: str, data: bytes) -> None:
        with self._errors(name):
            try:
                with self._uploader(len(data), len(data)) as client:
                    client.put(name, data, mode="create" if self._sends_condition else "overwrite", use_multipart=False)
            except AlreadyExistsError as error:
                # Equal content is from an earlier attempt whose response was lost.
                if self._client.get(name).bytes().to_bytes() != data:
                    raise FileExistsError(errno.EEXIST, "already exists", self.locate(name)) from error

    def probe_exclusion(self) -> bool:
        """Try to create an object that exists. Some servers ignore `If-None-Match`, and some reject it."""
        names, self._sends_condition = set(self.list()), True
        if _PROBE in names:
            with self._errors(_PROBE), suppress(PermissionDeniedError):
                return self._write_probe(_PROBE)
        # A refusal says nothing about the condition unless a new object is accepted: the bucket may just be full.
        name, number = _PROBE, 0
        while name in names:
            number += 1
            name = f"{_PROBE}-{number}"
        with self._errors(name):
            self._write_probe(name)
            try:
                return self._sends_condition and self._write_probe(name)
            except PermissionDeniedError:  # the server may ignore the condition, and forbid replacing objects
                return False

    def _write_probe(self, name: str) -> bool:
        """Return whether the condition prevented the write."""
        try:
            self._client.put(name, b"", mode="create")
        except AlreadyExistsError:
            return True
        except GenericError as error:
            if not _UNSUPPORTED.search(str(error)):
                raise
            self._sends_condition = False
            self._client.put(name, b"")  # fails too if the server objects to another header
        return False

    def staging(self) -> AbstractContextManager[BufferedIOBase]:
        return tempfile.TemporaryFile()

    def put(self, name: str, staged: BufferedIOBase) -> None:
        size_bytes = staged.seek(0, os.SEEK_END)
        staged.seek(0)
        with self._errors(name), self._uploader(size_bytes, min(size_bytes, _PARTS_AT_ONCE * _PART_BYTES)) as client:
            client.put(name, staged, chunk_size=_PART_BYTES, max_concurrency=_PARTS_AT_ONCE)

    @contextmanager
    def _uploader(self, size_bytes: int, in_flight_bytes: int) -> Iterator[S3Store]:
        lowest, highest = _UPLOAD_BYTES_PER_SECOND
        timeout = _STALL
        while timeout.total_seconds() < in_flight_bytes / self._bytes_per_second:
            timeout *= 2  # each timeout needs its own client, so only a few values are used
        is_large, started = size_bytes > lowest * _STALL.total_seconds(), time.monotonic()
        try:
            yield self._client_with(timeout)
        except GenericError as error:
            if is_large and re.search("TimedOut|kind: Timeout", str(error)):
                self._bytes_per_second = max(in_flight_bytes / timeout.total_seconds() / 2, lowest)
            raise
        if is_large:  # demand a third of the measured speed
            self._bytes_per_second = min(max(size_bytes / (time.monotonic() - started) / 3, lowest), highest)

    def sync_folder(self, folder: str) -> None:
        """Do nothing: an object is durable once it is listed."""

    def delete(self, name: str) -> None:
        with self._errors(name):
            self._client.delete(name)

    def delete_folder(self, folder: str) -> None:
        names = [f"{folder}/{name}" for name in self.list(folder)]
        with self._errors(folder):
            self._client.delete(names)

    def lock(self) -> AbstractContextManager[None]:
        """Do nothing: a lock in a bucket would outlive a crash."""
        return nullcontext()

    @contextmanager
    def _errors(self, name: str) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError as error:
            raise FileNotFoundError(errno.ENOENT, _summary(error), self.locate(name)) from error
        except (BaseError, ValueError) as error:
            summary = _summary(error)
            cause = re.sub(r"https?://\S+", "", summary)  # the bucket's name could match
            if isinstance(error, PermissionDeniedError) or "AccessDenied" in cause:
                raise PermissionError(errno.EACCES, summary, self.locate(name)) from error
            is_outage = isinstance(error, GenericError) and "Debug source" in str(error) and not _REFUSED.search(cause)
            raise (Outage if is_outage else OSError)(errno.EIO, summary, self.locate(name)) from error


def _summary(error: Exception) -> str:
    """Reduce obstore's message to one line. The cause of a connection failure is only in its debug dump."""
    text, _, dump = str(error).partition("\n\nDebug source:")
    causes = re.findall(r'message: "(.*)"', dump) + re.findall(r"\b(TimedOut|InvalidCertificate)\b", dump)[:1]
    if "No CA certificates were loaded" in dump:
        causes.append("this host has no CA certificates; install the package ca-certificates, or set SSL_CERT_FILE")
    return " ".join(": ".join([text, *causes]).split())
