"""A `Store` under a prefix of an S3 bucket. obstore reads the endpoint and credentials from the `AWS_*` variables."""

from __future__ import annotations

import errno
import re
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from datetime import timedelta
from io import BufferedIOBase
from typing import Final

from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import S3Store

_STALL: Final = timedelta(seconds=30)
_UPLOAD: Final = timedelta(minutes=10)
"""The timeout of a request with a large body. obstore can measure the progress of downloads, but not of uploads."""
_SMALL_BYTES_MAX: Final = 256 << 10
_PARTS_AT_ONCE: Final = 4


class Bucket:
    def __init__(self, url: str) -> None:
        """`url` is `s3://BUCKET` or `s3://BUCKET/PREFIX`. As in the AWS CLI, the prefix is not percent-decoded."""
        self._url = url.rstrip("/")
        name, _, prefix = self._url.removeprefix("s3://").partition("/")

        def client(timeout: timedelta, read_timeout: timedelta) -> S3Store:
            return S3Store(
                name,
                prefix=prefix or None,
                # Plain HTTP is used only if the operator's endpoint asks for it.
                client_options={"allow_http": True, "timeout": timeout, "read_timeout": read_timeout},
                retry_config={"max_retries": 3, "retry_timeout": _STALL},
            )

        with self._errors(""):
            self._client = client(timedelta(days=1), _STALL)
            self._uploader = client(_UPLOAD, _UPLOAD)

    def locate(self, name: str = "") -> str:
        return f"{self._url}/{name}" if name else self._url

    def list(self, folder: str = "") -> list[str]:
        with self._errors(folder):
            found = self._client.list_with_delimiter(folder or None)
        paths = (*found["common_prefixes"], *(one["path"] for one in found["objects"]))
        return [path.rpartition("/")[2] for path in paths]

    def open(self, name: str) -> BufferedIOBase:
        with ExitStack() as on_failure, self._errors(name):
            file = on_failure.enter_context(tempfile.TemporaryFile())
            for chunk in self._client.get(name):
                file.write(chunk)
            file.seek(0)
            on_failure.pop_all()
        return file

    def create(self, name: str, data: bytes) -> None:
        with self._errors(name):
            try:
                (self._client if len(data) <= _SMALL_BYTES_MAX else self._uploader).put(name, data, mode="create")
            except AlreadyExistsError as error:
                # Equal content is from an earlier attempt whose response was lost.
                if self._client.get(name).bytes().to_bytes() != data:
                    raise FileExistsError(errno.EEXIST, "already exists", self.locate(name)) from error

    def staging(self) -> AbstractContextManager[BufferedIOBase]:
        return tempfile.TemporaryFile()

    def put(self, name: str, staged: BufferedIOBase) -> None:
        staged.seek(0)
        with self._errors(name):
            self._uploader.put(name, staged, max_concurrency=_PARTS_AT_ONCE)

    def delete(self, name: str) -> None:
        with self._errors(name):
            self._client.delete(name)

    def delete_folder(self, folder: str) -> None:
        names = [f"{folder}/{name}" for name in self.list(folder)]
        with self._errors(folder):
            self._client.delete(names)

    def lock(self) -> AbstractContextManager[None]:
        """Do nothing: `create` detects a concurrent writer."""
        return nullcontext()

    @contextmanager
    def _errors(self, name: str) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError as error:
            raise FileNotFoundError(errno.ENOENT, _summary(error), self.locate(name)) from error
        except (BaseError, ValueError) as error:
            raise OSError(errno.EIO, _summary(error), self.locate(name)) from error


def _summary(error: Exception) -> str:
    """Reduce obstore's message to one line. The cause of a connection failure is only in its debug dump."""
    text, _, dump = str(error).partition("\n\nDebug source:")
    return " ".join(": ".join([text, *re.findall(r'message: "(.*)"', dump)]).split())
