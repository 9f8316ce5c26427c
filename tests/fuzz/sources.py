"""Finds the source files of each parser, so that a release can fuzz the changed ones for longer."""

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.fuzz.targets import TARGETS
from tests.harness.servers import REPOSITORY


def sources_of(name: str) -> set[str]:
    """Return the files of the package that run while a target parses its samples, relative to the repository."""
    files, former = set(), sys.getprofile()
    with TemporaryDirectory() as folder:
        target = TARGETS[name](Path(folder))
        sys.setprofile(lambda frame, *_: files.add(frame.f_code.co_filename))
        try:
            for sample in target.samples:
                target.parse(sample)
        finally:
            sys.setprofile(former)
    paths = (path for path in map(Path, files) if path.is_relative_to(REPOSITORY / "trioetcd"))
    return {path.relative_to(REPOSITORY).as_posix() for path in paths}
