"""Where backups are kept: a directory or an S3 bucket, optionally encrypted with age.

`bucket.py` and `encryption.py` need the `backup` extra, so they are imported only when they are used.
"""

from __future__ import annotations  # noqa: TID251 # the method `list` hides the builtin

from collections.abc import Callable
from contextlib import AbstractContextManager
from io import BufferedIOBase
from typing import NamedTuple, Protocol

type Cipher = Callable[[BufferedIOBase, BufferedIOBase], None]
"""Encrypts or decrypts the rest of the first file into the second. Raises `OSError` or `DecryptionFailed`."""


class DecryptionFailed(Exception):
    """The data is damaged, or was encrypted to another key."""


class NoMatchingKey(DecryptionFailed):
    """The data was encrypted to another key."""


class Outage(OSError):
    """The store is overloaded or unreachable, so the same request may succeed later."""


class Piece(NamedTuple):
    data: bytes
    total_bytes: int
    """The size of the whole file."""


class Store(Protocol):
    """Named files in folders. Names are relative and use `/`. Methods block, and raise `OSError`.

    A file appears atomically, and is durable when the method that creates it returns. A failed call may be repeated.
    """

    def locate(self, name: str = "") -> str:
        """Return the path or URL of a file, for messages."""
        ...

    def list(self, folder: str = "") -> list[str]:
        """Return the names of the files and folders directly in `folder`."""
        ...

    def sizes(self, folder: str) -> dict[str, int]:
        """Return the sizes of the files directly in `folder`, with the same requests as `list`."""
        ...

    def read(self, name: str, start: int, end: int) -> Piece:
        """Read a range, or as much as arrived before an outage. Raises `FileNotFoundError` if there is no such file."""
        ...

    def create(self, name: str, data: bytes) -> None:
        """Create a small file. May raise `FileExistsError` if a concurrent writer has created it with other content."""
        ...

    def probe_exclusion(self) -> bool:
        """Return whether `lock` or `create` keeps writers from replacing each other's files. Call this first."""
        ...

    def staging(self) -> AbstractContextManager[BufferedIOBase]:
        """Provide a temporary file to be filled and passed to `put`."""
        ...

    def put(self, name: str, staged: BufferedIOBase) -> None:
        """Store a file of any size."""
        ...

    def sync_folder(self, folder: str) -> None:
        """Make the files of a folder durable, in case another program has just copied them there."""
        ...

    def delete(self, name: str) -> None:
        """Delete a file. Raises `PermissionError` if the store protects it."""
        ...

    def delete_folder(self, folder: str) -> None:
        """Delete a folder and its files, in any order. Raises `PermissionError` if the store protects any."""
        ...

    def lock(self) -> AbstractContextManager[None]:
        """Prepare the store for writing, and exclude other writers if it can."""
        ...
