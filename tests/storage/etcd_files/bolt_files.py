"""Writes bbolt files."""

from pathlib import Path

from trioetcd.storage.etcd_files.bolt_writer import BoltWriter

Buckets = dict[bytes, list[tuple[bytes, bytes]]]


def write(path: Path, buckets: Buckets) -> None:
    writer = BoltWriter()
    pages = [page for name, pairs in buckets.items() for page in writer.bucket(name, pairs)]
    pages.append(writer.finish())
    path.write_bytes(b"".join((writer.meta_pages(), *pages)))
    assert path.stat().st_size == writer.size_bytes
