"""Fails each `stat` and each directory listing of a scenario once, in turn, on real files.

The functions of `os` are replaced, so `pathlib`, `os.path`, `glob` and `shutil` treat the error as they would treat the
kernel's. LevelDB's own calls, and the methods of `os.DirEntry`, are out of reach.
"""

import errno
import os
import shutil
import stat
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Self
from unittest.mock import patch

import pytest

QUERIES = ("stat", "lstat", "fstat", "listdir", "scandir")
_fstat = os.fstat

each_error = pytest.mark.parametrize("number", [errno.EIO, errno.ESTALE], ids=errno.errorcode.get)


class Fault:
    """Fails the query at `position`, counted from 0, among those about `root` and about open files."""

    def __init__(self, root: Path, position: int, number: int) -> None:
        self.text = os.strerror(number)
        self.query = ""
        """The query that has failed, if any."""
        self._root = root
        self._left = position
        self._number = number

    def armed(self) -> AbstractContextManager[None]:
        return _through(self._call)

    def _call(self, query: Callable[..., object], target: str | Path | int = ".", **options: object) -> object:
        if self._counts(options.get("dir_fd") or target):
            self._left -= 1
            if self._left == -1:
                self.query = f"{query.__name__} {str(target).removeprefix(str(self._root))}"
                raise OSError(self._number, self.text, *([] if isinstance(target, int) else [str(target)]))
        return query(target, **options)

    def _counts(self, target: object) -> bool:
        if isinstance(target, int):
            return target > 2 and stat.S_IFMT(_fstat(target).st_mode) in (stat.S_IFREG, stat.S_IFDIR)
        return f"{os.fsdecode(target)}/".startswith(f"{self._root}/")


@contextmanager
def denied(*directories: Path) -> Iterator[None]:
    """Treat directories as if they belonged to root and had mode 0700, whichever user runs the test."""

    def call(query: Callable[..., object], target: str | Path | int = ".", **options: object) -> object:
        if not isinstance(target, int) and options.get("dir_fd") is None:
            path = Path(os.fsdecode(target))
            entered = (path, *path.parents) if query.__name__ in ("listdir", "scandir") else path.parents
            if any(one in entered for one in directories):
                raise OSError(errno.EACCES, os.strerror(errno.EACCES), str(path))
        return query(target, **options)

    with _through(call):
        yield


@contextmanager
def _through(call: Callable[..., object]) -> Iterator[None]:
    with ExitStack() as stack:
        for name in QUERIES:
            stack.enter_context(patch.object(os, name, partial(call, getattr(os, name))))
        yield


def each_fault(root: Path, number: int) -> Iterator[Fault]:
    """Yield a fault for each query in turn, and before each one put `root` back into its present state.

    The last fault comes after all queries, so that run is undisturbed.
    """
    original = shutil.copytree(root, root.with_name(f"{root.name}.original"), symlinks=True)
    for position in count():
        yield (fault := Fault(root, position, number))
        if not fault.query:
            break
        shutil.rmtree(root)
        shutil.copytree(original, root, symlinks=True)
    assert position, "the scenario made no query"


class Failures:
    """Collects the failed checks of an enumeration, so that one run shows them all."""

    def __init__(self) -> None:
        self._found: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is None and self._found:
            pytest.fail("\n".join(self._found), pytrace=False)

    @contextmanager
    def of(self, fault: Fault) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # noqa: BLE001 # reported on exit
            self._found.append(f"{fault.query or 'no fault'}: {error!r:.400}")


def check_each_fault(root: Path, number: int, check: Callable[[Fault], None]) -> None:
    with Failures() as failures:
        for fault in each_fault(root, number):
            with failures.of(fault):
                check(fault)
