"""An engine transfer is either exact or rejected."""

import random
from collections.abc import Iterable
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from trioetcd.storage.engine import LevelEngine, MemoryEngine
from trioetcd.storage.engine.transfer import (
    Chunk,
    EngineReceiver,
    TransferDamage,
    TransferReader,
    TransferTotal,
    pass_pairs,
    write_engine,
    write_pairs,
)


def filled(pairs: int, *, size: int = 100, seed: int = 1) -> MemoryEngine:
    rng = random.Random(seed)
    engine = MemoryEngine()
    engine.write([(rng.randbytes(6), rng.randbytes(size)) for _ in range(pairs)])
    return engine


def read_engine(pieces: Iterable[Chunk], engine: MemoryEngine) -> TransferTotal:
    reader = TransferReader()
    for piece in pieces:
        for pairs in reader.feed(piece):
            engine.write(pairs)
    return reader.finish()


def test_a_transfer_creates_an_exact_copy_of_a_leveldb_database(tmp_path: Path) -> None:
    source = LevelEngine.open(tmp_path / "source", create=True)
    source.write(list(filled(3000).range(b"", None)))
    receiver = EngineReceiver(path=tmp_path / "copy")
    with source.view() as view:
        source.write([(b"later", b"1")])
        pieces = list(write_engine(view))
        wanted = list(view.range(b"", None))
    assert len(pieces) > 4
    stream = b"".join(pieces)
    for start in range(0, len(stream), 10_001):
        receiver.feed(stream[start : start + 10_001])
    total = receiver.finish()
    assert (total.pairs, total.size_bytes) == (3000, 3000 * 106)
    copy = LevelEngine.open(tmp_path / "copy", create=False)
    assert list(copy.range(b"", None)) == wanted
    assert all(file.stat().st_mode & 0o077 == 0 for file in (tmp_path / "copy").iterdir())
    copy.close()
    source.close()
    with pytest.raises(FileExistsError, match="remove it"):
        EngineReceiver(path=tmp_path / "copy")


@given(pairs=st.dictionaries(st.binary(max_size=4), st.binary(max_size=100)), piece=st.integers(1, 300))
@settings(deadline=None)
def test_arbitrary_data_is_transferred_intact_with_any_chunk_size(pairs: dict[bytes, bytes], piece: int) -> None:
    source, copy = MemoryEngine(), MemoryEngine()
    source.write(list(pairs.items()))
    stream = b"".join(write_engine(source))
    total = read_engine((stream[n : n + piece] for n in range(0, len(stream), piece)), copy)
    assert total.pairs == len(pairs)
    assert list(copy.range(b"", None)) == sorted(pairs.items())


def test_a_value_larger_than_the_chunk_size_is_transferred_intact() -> None:
    source, copy = MemoryEngine(), MemoryEngine()
    source.write([(b"a", bytes(200_000)), (b"b", b"")])
    read_engine(write_engine(source), copy)
    assert list(copy.range(b"", None)) == list(source.range(b"", None))


def test_every_flipped_byte_is_detected() -> None:
    stream = bytearray(b"".join(write_engine(filled(10, size=10))))
    for offset in range(len(stream)):
        stream[offset] ^= 0x01
        with pytest.raises(TransferDamage):
            read_engine([bytes(stream)], MemoryEngine())
        stream[offset] ^= 0x01


def test_every_truncation_is_detected() -> None:
    stream = b"".join(write_engine(filled(10, size=10)))
    for size in range(len(stream)):
        with pytest.raises(TransferDamage, match="stream is truncated"):
            read_engine([stream[:size]], MemoryEngine())
    with pytest.raises(TransferDamage, match="after the end"):
        read_engine([stream + b"x"], MemoryEngine())
    with pytest.raises(TransferDamage, match="after the end"):
        read_engine([stream, b"x"], MemoryEngine())


def test_a_lost_duplicated_or_reordered_chunk_is_detected() -> None:
    pieces = list(write_engine(filled(3000)))
    for wrong in (pieces[:2] + pieces[3:], pieces[:3] + pieces[2:], [*pieces[:1], pieces[2], pieces[1], *pieces[3:]]):
        with pytest.raises(TransferDamage, match="checksum"):
            read_engine(wrong, MemoryEngine())


def test_a_length_field_over_the_maximum_is_rejected_before_the_payload_arrives() -> None:
    stream = b"".join(write_engine(filled(1)))
    with pytest.raises(TransferDamage, match="invalid slice header"):
        read_engine([stream[:8] + b"\xff\xff\xff\xff" + stream[12:17]], MemoryEngine())


def test_an_aborted_receiver_leaves_no_files(tmp_path: Path) -> None:
    receiver = EngineReceiver(path=tmp_path / "copy")
    pieces = list(write_engine(filled(2000)))
    receiver.feed(pieces[0] + pieces[1])
    with pytest.raises(TransferDamage, match="stream is truncated"):
        receiver.finish()
    receiver.abort()
    assert not (tmp_path / "copy").exists()


def test_a_received_snapshot_leaves_only_a_small_leveldb_log_to_replay(tmp_path: Path) -> None:
    value = random.Random(1).randbytes(1 << 16)
    pairs = [(b"r%04d" % number, value) for number in range(480)]
    receiver = EngineReceiver(path=tmp_path / "db")
    for piece in write_pairs(pairs):
        receiver.feed(piece)
    receiver.finish()
    left = sum(file.stat().st_size for file in (tmp_path / "db").glob("*.log"))
    assert left < 12 << 20, "the LevelDB log of a received snapshot must be under 12 MiB, so that replay is fast"


def test_unframed_slices_are_checked_like_a_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    pairs, copy = list(filled(3000).range(b"", None)), MemoryEngine()
    chunks = list(pass_pairs(pairs))
    read_engine(chunks, copy)
    assert list(copy.range(b"", None)) == pairs
    for damaged in (chunks[:-1], chunks[:2] + chunks[3:], pass_pairs(pairs[::-1])):
        with pytest.raises(TransferDamage):
            read_engine(damaged, MemoryEngine())
    monkeypatch.setattr("trioetcd.storage.engine.transfer.SLICE_BYTES_MAX", 1000)
    with pytest.raises(TransferDamage, match="too large"):
        list(pass_pairs(pairs))
