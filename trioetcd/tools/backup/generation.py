"""Reads the generations of a continuous backup, whose format `archive.py` defines. These functions block."""

import tempfile
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property, partial
from io import BufferedIOBase, BytesIO
from pathlib import Path
from typing import NamedTuple

import msgspec

from trioetcd.storage.changes import Changes, Revision
from trioetcd.storage.disk.filesystem import TEMPORARY_SUFFIX
from trioetcd.storage.etcd_files.bolt_format import BoltDamage
from trioetcd.storage.identity.history import NO_HISTORY, History, decode_history
from trioetcd.tools.backup.archive import (
    DIGEST,
    MANIFEST,
    BackupError,
    Manifest,
    MissingFile,
    Record,
    Summary,
    WrongKey,
    digest_line,
    format_time,
    generation_name,
    history_name,
    numbers_in,
    read_record,
    reading,
)
from trioetcd.tools.backup.reader import Patience, Reader
from trioetcd.tools.backup.stores import Cipher, DecryptionFailed, NoMatchingKey, Store
from trioetcd.tools.backup.stores.directory import Directory
from trioetcd.tools.standby.snapshots import path_of, read_position


class Archive:
    """A backup, and the private keys to read it if it is encrypted. `progress` gets a description of the work."""

    def __init__(
        self,
        store: Store,
        decrypt: Cipher | None = None,
        *,
        patience: Patience | None = None,
        progress: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.store = store
        self.decrypt = decrypt
        self.reader = Reader(store, patience)
        self.progress = progress

    def stored_numbers(self) -> list[int]:
        """List the folders of all generations, oldest first."""
        return _generations_in(self.reader.list())

    def kept_number(self) -> int:
        """Return the number of the generation that retention keeps from before a replacement of the source, or 0."""
        return _kept_in(self.reader.list())

    def kept_numbers(self) -> list[int]:
        """List the kept generation, and any earlier ones that remain, as in a copy from which nothing is deleted."""
        names = self.reader.list()
        kept = _kept_in(names)
        return [one for one in _generations_in(names) if one <= kept]

    def is_kept(self, number: int) -> bool:
        """Return whether retention keeps this generation, and no operator has deleted it."""
        names = self.reader.list()
        return number == _kept_in(names) and number in _generations_in(names)

    def numbers(self, only: int | None = None) -> list[int]:
        """List the generations after the kept one, oldest first, or just generation `only`."""
        names = self.reader.list()
        kept = _kept_in(names)
        numbers = [one for one in _generations_in(names) if one > kept or one == only]
        with suppress(BackupError):  # reported when the generation is opened
            if numbers and all(name.endswith(TEMPORARY_SUFFIX) for name in self.names_in(numbers[-1])):
                numbers.pop()  # its manifest has not been written yet
        return [one for one in numbers if only in (None, one)]

    def names_in(self, number: int) -> list[str]:
        with reading(self.store.locate(generation_name(number))):
            return self.reader.list(generation_name(number))

    def open_each(self, numbers: list[int]) -> Iterator[tuple[int, Generation | BackupError]]:
        """Open generations concurrently. Yield each one, or the reason why it cannot be read."""
        folders = [generation_name(number) for number in numbers]
        manifests = self.reader.read_each([f"{folder}/{MANIFEST}" for folder in folders])
        for number, list_names, read in zip(numbers, self.reader.list_each(folders), manifests, strict=True):
            folder = self.store.locate(generation_name(number))
            try:
                with reading(folder):
                    names = list_names()
                yield number, Generation(self, number, names, _read_manifest(f"{folder}/{MANIFEST}", read))
            except BackupError as error:
                yield number, error

    def open(self, number: int) -> Generation:
        ((_, generation),) = self.open_each([number])
        if isinstance(generation, BackupError):
            raise generation
        return generation

    def dates_ms(self, numbers: list[int]) -> dict[int, int]:
        """Return when each generation was created, without listing its files."""
        names = [f"{generation_name(number)}/{MANIFEST}" for number in numbers]
        dates_ms = {}
        for number, name, read in zip(numbers, names, self.reader.read_each(names), strict=True):
            with suppress(BackupError):  # reported when the generation is opened
                dates_ms[number] = _read_manifest(self.store.locate(name), read).created_ms
        return dates_ms

    def expiry_marks(self) -> list[int]:
        return [number for (number,) in numbers_in(r"expiring-(\d+)", self.reader.list())]

    def has_expired(self, number: int, problem: BackupError | None) -> bool:
        """Return whether retention explains a generation's problem."""
        is_marked = isinstance(problem, MissingFile) and any(number <= mark for mark in self.expiry_marks())
        return is_marked and not self.is_kept(number)

    def is_half_deleted(self, number: int, found: Generation | BackupError) -> bool:
        """Return whether a result of `open_each` lacks files because retention is deleting it, or was interrupted."""
        if isinstance(found, BackupError):
            return self.has_expired(number, found)
        try:
            found.check_names()
        except MissingFile as error:
            return self.has_expired(number, error)
        return False


def _generations_in(names: list[str]) -> list[int]:
    return [number for (number,) in numbers_in(r"generation-(\d+)", names)]


def _kept_in(names: list[str]) -> int:
    return max((number for (number,) in numbers_in(r"kept-(\d+)", names)), default=0)


def _read_manifest(location: str, read: Callable[[], bytes]) -> Manifest:
    with reading(location):
        data = read()
    try:
        return msgspec.json.decode(data, type=Manifest)
    except (UnicodeDecodeError, msgspec.DecodeError) as error:
        raise BackupError(f"{location} is damaged: {error}") from error


class Place(NamedTuple):
    """The position of a record: the number of its segment, and its number in that segment, both from 1."""

    segment: int
    record: float


class End(NamedTuple):
    """How far a generation reaches, assuming that the segments which were not read are intact."""

    revision: int
    synced_ms: int
    """0 if the generation never caught up with the source."""
    latest_ms: int
    """When the last record was received."""
    problem: BackupError | None
    """Why later records, if there are any, could not be read."""


class Generation:
    """The files that a generation had when it was opened. Raises `BackupError`, naming a missing or damaged file."""

    def __init__(self, archive: Archive, number: int, names: list[str], manifest: Manifest) -> None:
        self.archive = archive
        self.number = number
        self.name = generation_name(number)
        self.names = frozenset(names)
        self.manifest = manifest
        self.summaries = {one[0]: Summary(*one[1:]) for one in numbers_in(r"(\d+)\.has" + 4 * r"-(\d+)", names)}
        self.end_bytes = dict(enumerate(manifest.segment_bytes[:-1], 1))
        """The sizes of the finished segments, by number."""
        self.end_bytes |= {end[0]: end[1] for end in numbers_in(r"(\d+)\.end-(\d+)", names)}
        self.segment_count = len(manifest.segment_bytes)
        if not self.segment_count or self.segment_count in self.end_bytes:  # otherwise a format 1 writer was the last
            segments = numbers_in(r"(\d+)\.changes(?:\.age)?", names)
            self.segment_count = max([0, *self.end_bytes, *self.summaries, *(number for (number,) in segments)])
        self.valid_bytes = 0
        """The size of the intact records in the segment that was read last."""
        self._kept = _Kept()
        self._is_keeping = False

    @property
    def is_complete(self) -> bool:
        """False if the upload of the snapshot is in progress or was abandoned."""
        return self.manifest.format == 1 or DIGEST in self.names or self.manifest.snapshot_name in self.names

    @property
    def is_locked(self) -> bool:
        return self.manifest.is_encrypted and self.archive.decrypt is None

    @contextmanager
    def keeping(self) -> Iterator[None]:
        """Keep the files that the block downloads, still encrypted, so that reading them again needs no request."""
        was_keeping, self._is_keeping = self._is_keeping, not isinstance(self.archive.store, Directory)
        try:
            yield
        finally:
            self._is_keeping = was_keeping

    @cached_property
    def end(self) -> End:
        """Found from the summaries. Only the last segments that lack one are read."""
        numbers = range(self.segment_count, 0, -1)
        unread = self.segments([number for number in numbers if number not in self.summaries])
        found = Summary()
        problem: BackupError | None = None
        for number in numbers:
            summary = self.summaries.get(number)
            if summary is None and not isinstance(problem, WrongKey):
                try:
                    self._require_key(self.manifest.segment_name(number))
                    with self.keeping():
                        for record in next(unread)[1]:
                            summary = Summary.of(record).after(summary) if isinstance(record, Changes) else summary
                except BackupError as error:
                    found, problem = Summary(), error
            found = found.after(summary)
            if found.revision and found.synced_ms:
                break
        revision = found.revision or self.manifest.position.revision
        if problem is not None and not isinstance(problem, WrongKey):
            problem = _after_revision(problem, revision)
        return End(revision, found.synced_ms, found.latest_ms or self.manifest.created_ms, problem)

    @property
    def last_ms(self) -> int:
        return self.end.synced_ms or self.manifest.created_ms

    @property
    def is_end_known(self) -> bool:
        return bool(self.summaries) or not isinstance(self.end.problem, WrongKey)

    def describe(self) -> str:
        if not self.is_end_known:
            start = f"{self.manifest.position.revision}, {format_time(self.manifest.created_ms)}"
            return f"{self.name}: starts at revision {start}; its end cannot be read without its private key"
        text, problem = self.describe_until(self.end.revision, self.end.synced_ms), self.end.problem
        return text if problem is None or isinstance(problem, WrongKey) else f"{text}; {problem}"

    def describe_until(self, revision: int, synced_ms: int) -> str:
        times = f"{format_time(self.manifest.created_ms)} to {format_time(synced_ms or self.manifest.created_ms)}"
        return f"{self.name}: revisions {self.manifest.position.revision} to {revision}, {times}"

    def last_segment_for(self, revision: int) -> int:
        """Return the number of a segment that is known to reach `revision`, or that of the last one."""
        return min(
            (one for one, found in self.summaries.items() if found.revision >= revision), default=self.segment_count
        )

    def read_history(self, report: Callable[[BackupError], None] = lambda _: None) -> History:
        """Return the newest readable identity of the source's history. `report` gets the damage that is skipped.

        An earlier identity is still true. It only proves less.
        """
        for name in reversed(self._history_names):
            try:
                return self._decode_history(name, self.read(name))
            except BackupError as error:
                report(error)
        stored = self.manifest.source_history
        return self._decode_history(MANIFEST, stored) if stored else NO_HISTORY

    def check_evidence(self) -> None:
        """Check the files that link this generation to others."""
        self.read_witness()
        for name, read in zip(self._history_names, self._read_each(self._history_names), strict=True):
            self._decode_history(name, read())

    @cached_property
    def _history_names(self) -> list[str]:
        return [history_name(number) for (number,) in numbers_in(r"history-(\d+)", self.names)]

    def _decode_history(self, name: str, data: bytes) -> History:
        try:
            history = decode_history(data)
        except ValueError as error:
            raise BackupError(f"{self.locate(name)} is damaged ({error})") from error
        if not history:
            raise BackupError(f"{self.locate(name)} is damaged (it is empty)")
        return history

    def read_witness(self) -> Revision | None:
        name = self.manifest.witness_name
        if name not in self.names and not self.manifest.has_witness:
            return None
        try:
            return msgspec.msgpack.decode(self.read(name), type=Revision)
        except msgspec.DecodeError as error:
            raise BackupError(f"{self.locate(name)} is damaged ({error})") from error

    def check_names(self) -> None:
        """Check that the listing has every file."""
        segments = map(self.manifest.segment_name, range(1, self.segment_count + 1))
        for name in (self.manifest.snapshot_name, *segments):
            if name not in self.names:
                raise MissingFile(f"{self.locate(name)} is missing")

    def check_key(self) -> None:
        """Raise `WrongKey` now, instead of after the download of the snapshot."""
        self._require_key(self.manifest.snapshot_name)
        if self.manifest.is_encrypted and (name := self.manifest.segment_name(1)) in self.names:
            with self.keeping():
                try:
                    self.read(name)
                except WrongKey:
                    raise
                except BackupError:  # the snapshot may still be usable, and `records` reports this damage
                    return

    def check_snapshot(self) -> None:
        """Check the snapshot. Without a private key, an encrypted one is only compared with its stored checksum."""
        name = self.manifest.snapshot_name
        if self.is_locked:
            with self._open(name) as file, self._open(DIGEST) as expected:
                if digest_line(file, name) != expected.read():
                    raise BackupError(f"{self.locate(name)} does not match {DIGEST}")
            return
        with self.snapshot() as path:
            position = read_position(path)
        if (position._replace(checksum=0) if self.manifest.is_encrypted else position) != self.manifest.position:
            raise BackupError(f"{self.locate(name)} does not match {MANIFEST}, so this generation cannot be restored")

    @contextmanager
    def snapshot(self) -> Iterator[Path]:
        """Provide the decrypted snapshot. A `BoltDamage` in the block is reported under the snapshot's name."""
        name = self.manifest.snapshot_name
        self._require_key(name)
        with ExitStack() as stack:
            download = stack.enter_context(ExitStack())
            file = download.enter_context(self._open(name))
            if self.manifest.is_encrypted:
                with download:
                    file = self._decrypted(name, file, stack.enter_context(tempfile.TemporaryFile()))
            try:
                yield path_of(file)
            except BoltDamage as error:
                raise BackupError(f"{self.locate(name)} is damaged, so this generation cannot be restored") from error

    def records(self, last_segment: int | None = None) -> Iterator[tuple[Place, Record]]:
        """Yield the records in order."""
        revision = self.manifest.position.revision
        count = self.segment_count if last_segment is None else last_segment
        try:
            for number, records in self.segments(range(1, count + 1)):
                self.archive.progress(f"{self.name}: reading segment {number} of {count}")
                for index, record in enumerate(records, 1):
                    if isinstance(record, Changes) and record.revisions:
                        if (first := record.revisions[0].number) != revision + 1:
                            raise self._damaged_segment(number, f"it continues with revision {first}")
                        revision += len(record.revisions)
                    yield Place(number, index), record
                if (summary := self.summaries.get(number)) and summary.revision != revision:
                    raise self._damaged_segment(number, f"it should end with revision {summary.revision}")
        except WrongKey:
            raise
        except BackupError as error:
            raise _after_revision(error, revision) from error

    def segments(self, numbers: Iterable[int]) -> Iterator[tuple[int, Iterator[Record]]]:
        """Yield the number and the records of each segment. Errors are raised when its records are read."""
        names = {number: self.manifest.segment_name(number) for number in numbers}
        for number, read in zip(names, self._read_each([*names.values()]), strict=True):
            yield number, self._parse(number, read)

    def read(self, name: str) -> bytes:
        """Return a small file. One with the suffix `.age` is decrypted."""
        return next(self._read_each([name]))()

    def locate(self, name: str) -> str:
        return self.archive.store.locate(f"{self.name}/{name}")

    def _parse(self, number: int, read: Callable[[], bytes]) -> Iterator[Record]:
        manifest, data, is_growing = self.manifest, read(), False
        if manifest.is_encrypted:
            required_bytes = len(data)
        elif number in self.end_bytes:
            required_bytes = self.end_bytes[number]
        elif is_growing := number == self.segment_count and number not in self.summaries:
            required_bytes = manifest.segment_bytes[-1] if number == len(manifest.segment_bytes) else 0
        else:
            required_bytes = max(len(data), 1)
        self.valid_bytes = offset = 0
        while offset < required_bytes or is_growing:
            try:
                record, end = read_record(data, offset)
            except msgspec.DecodeError as error:
                raise self._damaged_segment(number, str(error)) from error
            if record is None:
                if offset < required_bytes or data[end:].strip(b"\0"):
                    raise self._damaged_segment(number, f"invalid or truncated record at byte {offset}")
                return
            self.valid_bytes = offset = end
            yield record

    def _damaged_segment(self, number: int, reason: str) -> BackupError:
        return BackupError(f"{self.locate(self.manifest.segment_name(number))} is damaged ({reason})")

    def _read_each(self, names: list[str]) -> Iterator[Callable[[], bytes]]:
        kept = {name: partial(self._kept.read, name) for name in names if name in self._kept.places}
        downloads = self.archive.reader.read_each([f"{self.name}/{name}" for name in names if name not in kept])
        for name in names:
            yield partial(self._plaintext, name, kept.get(name) or next(downloads))

    def _plaintext(self, name: str, read: Callable[[], bytes]) -> bytes:
        with reading(self.locate(name)):
            data = read()
        if self._is_keeping:
            self._kept.add(name, data)
        return self._decrypted(name, BytesIO(data), BytesIO()).read() if name.endswith(".age") else data

    @contextmanager
    def _open(self, name: str) -> Iterator[BufferedIOBase]:
        def progress(done_bytes: int, total_bytes: int) -> None:
            self.archive.progress(f"{self.name}: downloaded {done_bytes // 10**6} of {total_bytes // 10**6} MB")

        files = self._kept.files
        with reading(self.locate(name)):
            file = files.pop(name, None) or self.archive.reader.open(f"{self.name}/{name}", progress)
        file.seek(0)
        if self._is_keeping:
            files[name] = file
            yield file
        else:
            with file:
                yield file

    def _require_key(self, name: str) -> None:
        if self.is_locked:
            raise WrongKey(f"{self.locate(name)} is encrypted: pass the private key with --identity")

    def _decrypted(self, name: str, source: BufferedIOBase, target: BufferedIOBase) -> BufferedIOBase:
        self._require_key(name)
        assert self.archive.decrypt is not None
        try:
            self.archive.decrypt(source, target)
        except NoMatchingKey as error:
            raise WrongKey(
                f"{self.locate(name)} was encrypted to another key, so it needs another --identity"
            ) from error
        except DecryptionFailed as error:
            raise BackupError(f"{self.locate(name)} is damaged ({error})") from error
        target.seek(0)
        return target


def _after_revision(error: BackupError, revision: int) -> BackupError:
    return type(error)(f"{error}; the last restorable revision before it is {revision}")


class _Kept:
    """Downloads in temporary files, which are closed with this object. The small ones share one file."""

    def __init__(self) -> None:
        self.files: dict[str, BufferedIOBase] = {}
        self.places: dict[str, tuple[int, int]] = {}
        self._size_bytes = 0
        weakref.finalize(self, _close_all, self.files)

    def add(self, name: str, data: bytes) -> None:
        if name not in self.places:
            if not self.places:
                self.files[""] = tempfile.TemporaryFile()  # noqa: SIM115 # closed by the finalizer
            self.files[""].seek(self._size_bytes)
            self.files[""].write(data)
            self.places[name] = (self._size_bytes, len(data))
            self._size_bytes += len(data)

    def read(self, name: str) -> bytes:
        offset, size_bytes = self.places[name]
        self.files[""].seek(offset)
        return self.files[""].read(size_bytes)


def _close_all(files: dict[str, BufferedIOBase]) -> None:
    for file in files.values():
        file.close()
