"""A store that behaves like a bucket: it has no lock, and its objects cannot grow or be replaced."""

import errno
import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from io import BufferedIOBase

from trioetcd.tools.backup.stores import Piece


class MemoryBucket:
    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.reads: list[str] = []
        self.forbidden: set[str] = set()
        """Objects that can be listed but not read, like archived ones, and folders that cannot be listed."""
        self.before: Callable[[str, str], None] = lambda _method, _name: None
        """Called before each request, which it may fail."""

    def locate(self, name: str = "") -> str:
        return f"memory/{name}"

    def list(self, folder: str = "") -> list[str]:
        self.before("list", folder)
        self._check_allowed(folder)
        prefix = f"{folder}/" if folder else ""
        return sorted({name[len(prefix) :].partition("/")[0] for name in [*self.objects] if name.startswith(prefix)})

    def sizes(self, folder: str) -> dict[str, int]:
        return {name: len(self.objects[f"{folder}/{name}"]) for name in self.list(folder)}

    def read(self, name: str, start: int, end: int) -> Piece:
        self.before("read", name)
        self._check_allowed(name)
        if name not in self.objects:
            raise FileNotFoundError(errno.ENOENT, "not found", self.locate(name))
        if not start:
            self.reads.append(name)
        return Piece(self.objects[name][start:end], len(self.objects[name]))

    def create(self, name: str, data: bytes) -> None:
        self.before("create", name)
        if self.objects.setdefault(name, data) != data:
            raise FileExistsError(errno.EEXIST, "already exists", self.locate(name))

    def probe_exclusion(self) -> bool:
        return True

    def staging(self) -> AbstractContextManager[BufferedIOBase]:
        return tempfile.TemporaryFile()

    def put(self, name: str, staged: BufferedIOBase) -> None:
        self.before("put", name)
        staged.seek(0)
        self.objects[name] = staged.read()

    def sync_folder(self, folder: str) -> None:
        """Do nothing: an object is durable once it is listed."""

    def delete(self, name: str) -> None:
        self.before("delete", name)
        self.objects.pop(name, None)

    def delete_folder(self, folder: str) -> None:
        for name in self.list(folder):
            self.delete(f"{folder}/{name}")

    def lock(self) -> AbstractContextManager[None]:
        return nullcontext()

    def _check_allowed(self, name: str) -> None:
        if self.forbidden & {name, name.partition("/")[0]}:
            raise PermissionError(errno.EACCES, "403 Forbidden", self.locate(name))
