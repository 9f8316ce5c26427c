"""Gives a generation at most one writer, in a bucket without conditional writes. These functions block.

1. Create a claim with a random name in the generation's folder.
2. List the folder. If it has only claims, write the manifest.
3. List it again. The generation is ours if it has only our claim and our manifest. Otherwise try the next number.

If step 3 shows no rival's claim, then every rival has yet to finish step 1. Its step 2 will show the manifest, so it
writes nothing more there. This needs no clock, but a listing must show every write that finished before it began.

Rivals may all lose a number, and so does the successor of a writer that crashed after step 1. They still leave a
manifest, because readers take a skipped number for a lost generation, but accept an unfinished upload. A claim has the
suffix of a temporary file, so that readers ignore a last folder that has nothing else. It is deleted only
with its generation: a rival may not have reached step 3 yet.
"""

import errno

import msgspec

from trioetcd.storage.disk.filesystem import TEMPORARY_SUFFIX
from trioetcd.tools.backup.archive import MANIFEST
from trioetcd.tools.backup.archive_writer import GenerationWriter
from trioetcd.tools.backup.reader import Reader
from trioetcd.tools.backup.stores import Store


def claim(store: Store, writer: GenerationWriter, token: str) -> bool:
    """Return whether `writer` owns its generation. After an `OSError`, repeat the call with the same token."""
    folder, own = writer.name, f"claim-{token}{TEMPORARY_SUFFIX}"
    store.create(f"{folder}/{own}", b"")
    if all(name.endswith(TEMPORARY_SUFFIX) for name in _list_with(store, folder, own)):
        writer.write_manifest()
        names = _list_with(store, folder, MANIFEST)
    else:  # the manifest may be from our previous attempt
        names = _list_with(store, folder, own)
    if names != {own, MANIFEST}:
        return False
    (read,) = Reader(store).read_each([f"{folder}/{MANIFEST}"])
    return read() == msgspec.json.encode(writer.manifest)  # releases before 1.3.0 write theirs without a claim


def _list_with(store: Store, folder: str, written: str) -> set[str]:
    names = set(store.list(folder))
    if written not in names:
        raise OSError(errno.EIO, "the file was written, but is not listed yet", store.locate(f"{folder}/{written}"))
    return names
