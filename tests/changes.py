"""What has changed since the previous release, and whether CI has passed. Both let a release leave out repetition."""

import re
import subprocess
import sys
from pathlib import Path

from tests.harness.programs import cache_folder
from tests.harness.releases import PREVIOUS, RELEASES
from tests.harness.servers import REPOSITORY

_IMAGE_TAG = re.compile(rb"trioetcd:\d+\.\d+\.\d+")


def _git(repository: Path, *words: str) -> bytes | None:
    done = subprocess.run(["git", *words], cwd=repository, capture_output=True, check=False)
    return None if done.returncode else done.stdout


def has_changed(patterns, repository=REPOSITORY, since=RELEASES[PREVIOUS]) -> bool:
    """Compare files with the previous release, except for the image's tag. In a shallow clone, all have changed."""
    changed = _git(repository, "diff", "--name-only", "--no-renames", "-z", since, "--", *patterns)
    if changed is None or _git(repository, "ls-files", "--others", "--exclude-standard", "--", *patterns):
        return True
    for name in filter(None, changed.decode().split("\0")):
        old, path = _git(repository, "show", f"{since}:{name}"), repository / name
        if old is None or not path.exists():
            return True
        new = path.read_bytes()
        if old == new or _IMAGE_TAG.sub(b"", old) != _IMAGE_TAG.sub(b"", new):  # equal if only the mode has changed
            return True
    return False


def ci_record(repository=REPOSITORY) -> Path | None:
    """Return the file that exists if CI has passed on this commit, or None if the tree differs from the commit.

    It is in the cache, because CI runs in a clone of its own.
    """
    commit = _git(repository, "rev-parse", "HEAD")
    if commit is None or _git(repository, "status", "--porcelain") != b"":
        return None
    return cache_folder() / f"ci-passed-{commit.decode().strip()}"


if __name__ == "__main__":  # for .ci/run
    sys.stdout.write(str(ci_record() or ""))
