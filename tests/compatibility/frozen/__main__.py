"""Runs a release, and freezes the data that it writes: `python -m tests.compatibility.frozen RELEASE`.

It adds every set that `HOLDERS` lists for the release and its archive lacks. Releases up to 0.3.0 need orjson.
"""
# ruff: noqa: T201 # a command

import argparse
import socket
import sys
import zipfile
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.compatibility.frozen import write_copies, write_members, write_queue, write_simulated
from tests.compatibility.frozen.archive import HOLDERS, archive_of, freeze
from tests.compatibility.frozen.members import Release
from tests.harness.releases import RELEASES, extract_earlier_version
from tests.harness.servers import REPOSITORY

WRITERS = write_members.WRITERS | write_copies.WRITERS | write_queue.WRITERS | write_simulated.WRITERS


def missing_sets(release: str) -> list[str]:
    path = archive_of(release)
    names = [name for name, holders in HOLDERS.items() if release in holders]
    return [name for name in names if not (path.exists() and zipfile.Path(path, f"{name}/").exists())]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", choices=RELEASES)
    arguments = parser.parse_args()
    with TemporaryDirectory() as scratch:
        release = Release(arguments.release, extract_earlier_version(Path(scratch, "program"), arguments.release))
        texts = map(str, (scratch, REPOSITORY, sys.prefix, socket.gethostname()))
        local = [text.encode() for text in texts if len(text) > 4]  # a shorter one occurs in checksums by chance
        for name in missing_sets(release.version):
            (folder := Path(scratch, name)).mkdir()
            freeze(release.version, name, folder, WRITERS[name](release, folder), forbidden=local)
            print(f"Froze {name} of {release.version}", flush=True)


if __name__ == "__main__":
    main()
