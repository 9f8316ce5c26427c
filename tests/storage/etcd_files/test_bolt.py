"""bbolt files round-trip, and corruption is reported."""

from pathlib import Path
from random import Random

import pytest

from tests.storage.etcd_files.bolt_files import Buckets, write
from trioetcd.storage.etcd_files.bolt_format import BRANCH, BRANCH_KIND, PAGE, BoltDamage
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.bolt_writer import PAGE_BYTES


def read(path: Path, names: list[bytes]) -> Buckets:
    with BoltReader(path) as reader:
        assert reader.size_bytes == path.stat().st_size
        return {name: list(reader.items(name)) for name in names}


@pytest.mark.parametrize("seed", range(20))
def test_a_database_round_trips(seed: int, tmp_path: Path) -> None:
    random = Random(seed)
    buckets: Buckets = {}
    for number in range(random.choice((1, 3, 200))):
        keys = {
            random.randbytes(random.randint(1, 40)) for _ in range(random.choice((0, 1, 2, 125, 3000)) // (number + 1))
        }
        sizes = (0, 10, 100, PAGE_BYTES - 16, 3 * PAGE_BYTES)
        buckets[b"%d" % number] = [(key, random.randbytes(random.choice(sizes))) for key in sorted(keys)]
    write(tmp_path / "db", buckets)
    assert read(tmp_path / "db", list(buckets)) == buckets


def test_values_of_a_few_kilobytes_need_little_padding(tmp_path: Path) -> None:
    random = Random(0)
    pairs = [(b"%04d" % number, bytes(random.randrange(1 << 10, 8 << 10))) for number in range(500)]
    write(tmp_path / "db", {b"key": pairs})
    assert (tmp_path / "db").stat().st_size < 1.08 * sum(len(value) for _, value in pairs)


def test_a_missing_bucket_reads_as_empty(tmp_path: Path) -> None:
    write(tmp_path / "db", {b"key": [(b"a", b"1")]})
    assert read(tmp_path / "db", [b"lease"]) == {b"lease": []}


def test_a_database_is_readable_if_one_of_its_two_meta_pages_is_corrupt(tmp_path: Path) -> None:
    pairs = [(b"%04d" % number, b"v") for number in range(1000)]
    write(tmp_path / "db", {b"key": pairs})
    whole = (tmp_path / "db").read_bytes()
    for damaged in (0, PAGE_BYTES):
        data = bytearray(whole)
        data[damaged + 40] ^= 1
        (tmp_path / "db").write_bytes(data)
        assert read(tmp_path / "db", [b"key"]) == {b"key": pairs}


@pytest.mark.parametrize(
    ("damage", "named"),
    [
        (lambda data: b"", "bbolt"),
        (lambda data: b"text" * 5000, "bbolt"),
        (lambda data: data[:-PAGE_BYTES], "file is truncated"),
        (lambda data: data[: 5 * PAGE_BYTES] + b"\xff" * PAGE_BYTES + data[6 * PAGE_BYTES :], "page 5"),
        (lambda data: data[: 5 * PAGE_BYTES + 10] + b"\xff" + data[5 * PAGE_BYTES + 11 :], "page 5"),
    ],
)
def test_corruption_is_reported_with_its_location(damage: object, named: str, tmp_path: Path) -> None:
    path = tmp_path / "db"
    write(path, {b"key": [(b"%04d" % number, b"v" * 50) for number in range(1000)]})
    path.write_bytes(damage(path.read_bytes()))  # type: ignore[operator]
    with pytest.raises(BoltDamage, match=named):
        read(path, [b"key"])


def test_a_page_referenced_twice_is_reported_as_corruption(tmp_path: Path) -> None:
    """The page's keys would be read twice and its sibling's never. Nested, such pages would take exponential time."""
    write(path := tmp_path / "db", {b"key": [(b"%04d" % number, b"v" * 50) for number in range(1000)]})
    data = bytearray(path.read_bytes())
    first = PAGE.size + next(
        at for at in range(0, len(data), PAGE_BYTES) if PAGE.unpack_from(data, at)[1] == BRANCH_KIND
    )
    BRANCH.pack_into(data, first + BRANCH.size, *BRANCH.unpack_from(data, first))
    path.write_bytes(data)
    with pytest.raises(BoltDamage, match="more than once"):
        read(path, [b"key"])


def test_a_zeroed_bucket_root_page_id_is_reported_as_corruption(tmp_path: Path) -> None:
    write(path := tmp_path / "db", {b"bucket": [(b"a", bytes(PAGE_BYTES))]})
    before, name, after = path.read_bytes().partition(b"bucket")
    path.write_bytes(before + name + bytes(8) + after[8:])
    with pytest.raises(BoltDamage, match="page header"):
        read(path, [name])
