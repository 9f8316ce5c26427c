"""Each target has valid sample inputs, a function that parses one input, and the errors that it may raise."""

import gzip
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

from tests.frontend.http import websocket_frames as websocket
from tests.net.http2 import rig as http2
from tests.storage.etcd_files import bolt_files, log_writer
from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.frontend.grpc.framing import MessageReader, frame_message
from trioetcd.net.http2 import frames
from trioetcd.net.http2.client import ClientConnection
from trioetcd.net.http11 import HeaderCache, HttpError
from trioetcd.net.http11.request_reader import RequestReader
from trioetcd.peer.framing import DamagedFrame, decode_frame, encode_frame
from trioetcd.raft.types import ConfState, Entry, HardState, Message, MessageType, Snapshot, SnapshotMetadata
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.storage.disk.filesystem import OsFileSystem
from trioetcd.storage.engine.leveldb import LevelEngine
from trioetcd.storage.engine.leveldb_format import Broken, read_manifest
from trioetcd.storage.engine.leveldb_table import find_fault
from trioetcd.storage.engine.transfer import TransferDamage, TransferReader, write_pairs
from trioetcd.storage.etcd_files import raft_log
from trioetcd.storage.etcd_files.bolt_format import BoltDamage
from trioetcd.storage.etcd_files.bolt_reader import BoltReader
from trioetcd.storage.etcd_files.raft_messages import RaftHardState
from trioetcd.storage.requests import MalformedProposal, Proposal, RaftRequest, decode_proposal, encode_proposal
from trioetcd.storage.snapshots import SnapshotFiles
from trioetcd.storage.wal import WalDamage, WalSnapshot, WriteAheadLog, read_markers
from trioetcd.storage.wal.reading import read_log


class Target(NamedTuple):
    samples: list[bytes]
    parse: Callable[[bytes], object]
    errors: tuple[type[Exception], ...] = ()


_PUT = m.PutRequest(key=b"key", value=b"value", lease=-7, prev_kv=True)
_TXN = m.TxnRequest(
    [m.Compare(result=1, target=2, key=b"key", mod_revision=300)],
    [m.RequestOp(request_put=_PUT), m.RequestOp(request_txn=m.TxnRequest(failure=[m.RequestOp(request_put=_PUT)]))],
    [m.RequestOp(request_range=m.RangeRequest(key=b"a", range_end=b"b", limit=5, sort_order=2))],
)
_MESSAGES = (
    _TXN,
    m.WatchRequest(create_request=m.WatchCreateRequest(key=b"key", filters=[0, 1], start_revision=2**40)),
    m.MemberAddRequest(peerURLs=["http://é:1", '"\n'], isLearner=True),
    m.RangeResponse(m.ResponseHeader(2**63, 1, 2, 3), [m.KeyValue(b"key", 1, 2, 3, b"value")], True, 2),
)
_ENTRIES = [Entry(1, index, data=b"entry") for index in range(1, 6)]
_PAIRS = [(b"%03d" % number, b"value" * 20) for number in range(40)]
_METADATA = SnapshotMetadata(ConfState((1, 2), (3,)), 2, 1)


def _pieces(data: bytes) -> list[bytes]:
    size = 1 + sum(data) % 200
    return [data[start : start + size] for start in range(0, len(data), size)]


def _codec(encode: Callable, decode: Callable, decode_in_slices: Callable, error: type[Exception]) -> Target:
    """The first byte selects the message type. The decoders for small and large messages must agree."""

    def parse(data: bytes) -> None:
        kind, body = type(_MESSAGES[sum(data[:1]) % len(_MESSAGES)]), data[1:]
        try:
            stepwise = decode_in_slices(kind, body)
        except error:
            stepwise = None
        try:
            message = decode(kind, body)
        except error:
            assert stepwise is None
            raise
        assert message == stepwise
        assert encode(decode(kind, encode(message))) == encode(message)

    return Target([bytes([number]) + encode(one) for number, one in enumerate(_MESSAGES)], parse, (error,))


def protobuf(_: Path) -> Target:
    def in_steps(kind: type, data: bytes) -> object:
        return run_to_completion(proto_codec.decode_in_slices(kind, data))

    return _codec(proto_codec.encode, proto_codec.decode, in_steps, proto_codec.ProtoError)


def json(_: Path) -> Target:
    def in_steps(kind: type, data: bytes) -> object:
        return run_to_completion(json_codec.decode_in_slices(kind, data, size_max=1 << 20))[0]

    return _codec(json_codec.encode, json_codec.decode, in_steps, json_codec.JsonError)


def json_stream(_: Path) -> Target:
    def parse(data: bytes) -> None:
        decoder = json_codec.StreamDecoder(m.WatchRequest)
        for piece in _pieces(data):
            decoder.feed(piece)
        decoder.finish()

    return Target(
        [json_codec.encode(_MESSAGES[1]) + b'\n{"x":[1e3,null,"\\u00e9"]} {}'], parse, (json_codec.JsonError,)
    )


def _http1(_: Path) -> Target:
    def parse(data: bytes) -> None:
        reader = RequestReader(header_cache=HeaderCache(), head_bytes_max=4096)
        for piece in _pieces(data):
            reader.feed(piece)
            while reader.take() is not None:
                continue

    head = b"POST /v3/kv/put?a=%20 HTTP/1.1\r\nHost: a:1\r\n"
    chunked = head + b"Transfer-Encoding: chunked\r\n\r\n2;x\r\n{}\r\n0\r\nA: b\r\n\r\n"
    return Target([2 * (head + b"Content-Length: 2\r\n\r\n{}"), chunked], parse, (HttpError,))


def _http2_frames(block: bytes) -> bytes:
    return b"".join(
        (
            frames.settings({1: 100, 4: 1000, 5: 20_000}),
            frames.frame(frames.HEADERS, 0, 1, block[:2]),
            frames.frame(frames.CONTINUATION, frames.END_HEADERS, 1, block[2:]),
            frames.frame(frames.DATA, frames.PADDED, 1, b"\2body\0\0"),
            frames.frame(frames.WINDOW_UPDATE, 0, 1, b"\0\0\1\0"),
            frames.frame(frames.PING, 0, 0, bytes(8)),
            frames.frame(frames.HEADERS, frames.END_HEADERS | 1, 3, block),
            frames.frame(frames.RST_STREAM, 0, 1, bytes(4)),
            frames.frame(frames.GOAWAY, 0, 0, bytes(8)),
        )
    )


def http2_server(_: Path) -> Target:
    def parse(data: bytes) -> None:
        server, _ = http2.opened()
        for piece in _pieces(data):
            server.receive(piece)

    return Target([_http2_frames(http2.block(("deadline", "1S"), ("content-length", "4")))], parse)


def http2_client(_: Path) -> Target:
    def parse(data: bytes) -> None:
        client = ClientConnection()
        for is_unary in (False, True):
            client.open(http2.TRAILERS, b"request", ends=is_unary, is_fully_read=is_unary)
        for piece in _pieces(data):
            client.receive(piece)

    return Target([_http2_frames(http2.block((":status", "200"), ("a", "b"), request=False))], parse)


def grpc_messages(_: Path) -> Target:
    def parse(data: bytes) -> None:
        reader = MessageReader(message_bytes_max=1000, encoding=b"gzip")
        assert all(len(reader.unpack(packed)) <= 1000 for piece in _pieces(data) for packed in reader.feed(piece))

    compressed = b"\1" + frame_message(gzip.compress(bytes(900), mtime=0))[1:]
    return Target([frame_message(b"plain") + compressed], parse, (ApiError,))


def websocket_frames(_: Path) -> Target:
    parts = (0x01, b"{"), (0x89, b"ping"), (0x80, "é}".encode()), (0x82, bytes(130)), (0x88, b"\x03\xe8bye")
    return Target([b"".join(websocket.frame(*part) for part in parts)], partial(trio.run, websocket.read))


def peer_frames(_: Path) -> Target:
    append = Message(MessageType.APP, 1, 2, 3, entries=tuple(_ENTRIES))
    snapshot = Message(MessageType.SNAP, snapshot=Snapshot(_METADATA))
    return Target([encode_frame([append, snapshot])], decode_frame, (DamagedFrame,))


def log_entries(_: Path) -> Target:
    proposal = Proposal(1, (RaftRequest(_TXN, "user", 2), RaftRequest(_PUT)))
    return Target([encode_proposal(proposal)], decode_proposal, (MalformedProposal,))


def snapshot_stream(_: Path) -> Target:
    def parse(data: bytes) -> None:
        reader = TransferReader()
        pairs = [pair for piece in _pieces(data) for batch in reader.feed(piece) for pair in batch]
        reader.finish()
        assert pairs == _PAIRS[:2]

    return Target([b"".join(write_pairs(_PAIRS[:2]))], parse, (TransferDamage,))


def _file(path: Path, read: Callable[[], object], *errors: type[Exception]) -> Target:
    def parse(data: bytes) -> None:
        path.write_bytes(data)
        read()

    return Target([path.read_bytes()], parse, errors)


def wal(folder: Path) -> Target:
    def read() -> None:
        read_markers(fs, folder)
        entries = read_log(fs, folder, WalSnapshot())[0].entries
        assert entries == _ENTRIES[: len(entries)]

    fs = OsFileSystem()
    with closing(WriteAheadLog.create(fs=fs, directory=folder, metadata=b"id", segment_bytes=8192)) as log:
        for entry in _ENTRIES:
            log.append(HardState(1, 1, entry.index), [entry])
        log.save_snapshot(WalSnapshot(2, 1))
    return _file(folder / log.status().segments[0], read, WalDamage)


def snapshot_file(folder: Path) -> Target:
    def read() -> None:
        assert files.load_newest([WalSnapshot(2, 1, _METADATA.conf_state)]) in (None, _METADATA)

    files = SnapshotFiles(fs=OsFileSystem(), directory=folder)
    files.save(_METADATA)
    return _file(next(folder.iterdir()), read)


def _leveldb(pattern: str, read: Callable[[Path], object], folder: Path) -> Target:
    with closing(LevelEngine.open(folder / "db", create=True)) as engine:
        engine.write(_PAIRS)
        engine.compact()
    path = max((folder / "db").glob(pattern))
    return _file(path, partial(read, path), Broken)


def bbolt(folder: Path) -> Target:
    def read() -> None:
        with BoltReader(folder / "db") as reader:
            for name in reader.buckets:
                list(reader.items(name))

    bolt_files.write(folder / "db", {b"key": [(key, bytes(900)) for key, _ in _PAIRS[:8]], b"lease": []})
    return _file(folder / "db", read, BoltDamage)


def etcd_wal(folder: Path) -> Target:
    log = log_writer.Log(folder)
    log.entries((1, 1), (2, 1))
    log.record(3, RaftHardState(term=1, commit=2))
    return _file(log.path, partial(raft_log.read_log, folder, 0), raft_log.RaftLogDamage)


_BUILDERS = (
    *(protobuf, json, json_stream, http2_server, http2_client, grpc_messages, websocket_frames, peer_frames),
    *(log_entries, snapshot_stream, wal, snapshot_file, bbolt, etcd_wal),
)
TARGETS: dict[str, Callable[[Path], Target]] = {build.__name__: build for build in _BUILDERS} | {
    "http1": _http1,
    "leveldb_table": partial(_leveldb, "*.ldb", find_fault),
    "leveldb_manifest": partial(_leveldb, "MANIFEST-*", read_manifest),
}
"""Functions that build each target in an empty directory."""
