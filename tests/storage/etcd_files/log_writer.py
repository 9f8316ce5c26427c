"""Writes logs in etcd's format."""

from pathlib import Path
from struct import pack

import google_crc32c

from trioetcd.api.proto_codec import encode
from trioetcd.storage.etcd_files.raft_messages import RaftEntry, WalRecord


class Log:
    """Writes files as etcd does."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.crc = 0
        self.files = 0
        self.path = folder
        self.begin(0)

    def begin(self, index: int) -> None:
        self.path = self.folder / f"{self.files:016x}-{index:016x}.wal"
        self.path.touch()
        self.files += 1
        self._frame(encode(WalRecord(4, self.crc)))

    def record(self, kind: int, message: object) -> None:
        data = encode(message)
        self.crc = google_crc32c.extend(self.crc, data)
        self._frame(encode(WalRecord(kind, self.crc, data)))

    def entries(self, *numbers: tuple[int, int]) -> None:
        for index, term in numbers:
            self.record(2, RaftEntry(Term=term, Index=index, Data=b"%d" % index * 200))

    def _frame(self, data: bytes) -> None:
        padding = -len(data) % 8
        length = len(data) | ((0x80 | padding) << 56 if padding else 0)
        with self.path.open("ab") as file:
            file.write(pack("<Q", length) + data + bytes(padding))
