"""Runs conformance steps over gRPC with grpcio, converting requests to protobuf and responses back to JSON.

This lets one case cover both transports. A request with no gRPC equivalent, such as a malformed body or a path that is
not an RPC, raises `JsonOnly`.
"""

import json
import queue
import threading
from collections.abc import Iterator, Mapping, Sequence

import grpc

from tests.harness.wire import Answer
from trioetcd.api import json_codec, proto_codec
from trioetcd.api.json_codec.scanner import JsonError
from trioetcd.api.services import RPCS, Rpc

METHODS = {path: rpc for rpc in RPCS for path in (*rpc.http_paths, rpc.grpc_path)}
SECONDS_MAX = 60.0
OPTIONS = (("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1))
GATEWAY_PREFIX = "grpc-metadata-"
"""The gateway strips this prefix from headers that it forwards as metadata."""


class JsonOnly(Exception):
    """The request has no gRPC equivalent."""


def method_of(path: str) -> Rpc:
    """Return the RPC for a gateway path or a gRPC path."""
    if path not in METHODS:
        raise JsonOnly(f"{path} is no call")
    return METHODS[path]


def encode(rpc: Rpc, body: bytes) -> bytes:
    """Convert a request from JSON to protobuf."""
    if rpc.client_streaming:
        _check_one(body)
    try:
        return proto_codec.encode(json_codec.decode(rpc.request, body or b"{}"))
    except JsonError as unreadable:
        raise JsonOnly(f"{body[:100]!r} is no {rpc.request.__name__}") from unreadable


def _check_one(body: bytes) -> None:
    """Check that a stream's body is exactly one complete message."""
    try:
        json.loads(body)
    except ValueError as more:
        raise JsonOnly(f"{body[:100]!r} is not one message") from more


def metadata_of(headers: Mapping[str, str]) -> list[tuple[str, str]]:
    """Convert HTTP headers to gRPC metadata, as the gateway does."""
    names = {name: name.lower().removeprefix(GATEWAY_PREFIX) for name in headers}
    if others := set(names.values()) - {"authorization", "token", "hasleader"}:
        raise JsonOnly(f"{others} are for the gateway")
    return [(names[name], value) for name, value in headers.items()]


def decode(rpc: Rpc, data: bytes) -> bytes:
    """Convert a response from protobuf to JSON."""
    message = proto_codec.decode(rpc.response, data)
    assert proto_codec.encoded_size(message) == len(data), (
        f"{rpc.response.__name__} changed size when re-encoded (unknown or non-canonical fields): {data[:200]!r}"
    )
    return json_codec.encode(message)


def error_body(error: grpc.RpcError) -> bytes:
    """Format a failed call's code and message as JSON."""
    return f'{{"code":{error.code().value[0]},"message":"{error.details()}"}}'.encode()


class Channel:
    """A connection shared by all single-request calls."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._channel = grpc.insecure_channel(f"{address[0]}:{address[1]}", options=OPTIONS)

    def start(self, path: str, body: bytes, headers: Mapping[str, str]) -> Pending:
        rpc = method_of(path)
        message, metadata = encode(rpc, body), metadata_of(headers)
        if rpc.client_streaming or rpc.server_streaming:
            method = self._channel.stream_stream(rpc.grpc_path)
            call = method(iter((message,)), metadata=metadata, timeout=SECONDS_MAX)
            return Pending(rpc, call)
        method = self._channel.unary_unary(rpc.grpc_path)
        call = method.future(message, metadata=metadata, timeout=SECONDS_MAX)
        return Pending(rpc, call)

    def close(self) -> None:
        self._channel.close()


class Pending:
    """A call in flight."""

    def __init__(self, rpc: Rpc, call: grpc.Future) -> None:
        self._rpc = rpc
        self._call = call
        self._seconds = SECONDS_MAX

    def set_deadline(self, seconds: float) -> None:
        """Set the timeout for `read_answer`."""
        self._seconds = seconds

    def read_answer(self) -> Answer:
        """Return the response. For a streaming call, the body has one line per message."""
        if self._rpc.client_streaming or self._rpc.server_streaming:
            body = b"".join(lines_of(self._rpc, self._call))
        else:
            try:
                body = decode(self._rpc, self._call.result(self._seconds))
            except grpc.FutureTimeoutError:
                raise TimeoutError from None
            except grpc.RpcError as error:
                body = error_body(error)
        return Answer(status=200, reason="gRPC", headers=(), body=body)

    def close(self) -> None:
        """Cancel the call if it is still in flight."""
        self._call.cancel()


def lines_of(rpc: Rpc, responses: Iterator[bytes]) -> Iterator[bytes]:
    """Yield a stream's responses as JSON lines, followed by an error line if the stream failed."""
    try:
        for data in responses:
            yield b'{"result":' + decode(rpc, data) + b"}\n"
    except grpc.RpcError as error:
        yield b'{"error":' + error_body(error) + b"}\n"


class GrpcStream:
    """A streaming call on a dedicated connection."""

    head = None

    def __init__(
        self, address: tuple[str, int], path: str, messages: Sequence[bytes], headers: Mapping[str, str] | None = None
    ) -> None:
        self._rpc = method_of(path)
        self._requests: queue.Queue[bytes | None] = queue.Queue()
        self._responses: queue.Queue[bytes] = queue.Queue()
        metadata = metadata_of(headers or {})
        for message in messages:
            self.send(message)
        self._channel = grpc.insecure_channel(f"{address[0]}:{address[1]}", options=OPTIONS)
        method = self._channel.stream_stream(self._rpc.grpc_path)
        self._call = method(iter(self._requests.get, None), metadata=metadata)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        for line in lines_of(self._rpc, self._call):
            self._responses.put(line)
        self._responses.put(b"")

    def send(self, message: bytes) -> None:
        self._requests.put(encode(self._rpc, message))

    def finish(self) -> None:
        """Close the request side. Responses can still be read."""
        self._requests.put(None)

    def take(self, seconds: float = 5.0) -> bytes:
        """Return the next response, or b"" at the end of the stream. Raise TimeoutError if none arrives."""
        try:
            return self._responses.get(timeout=seconds)
        except queue.Empty:
            raise TimeoutError from None

    def close(self) -> None:
        """Cancel the call."""
        self._requests.put(None)
        self._call.cancel()
        self._reader.join(SECONDS_MAX)
        self._channel.close()


class NewerGrpcStream(GrpcStream):
    """A stream for comparisons with the newest etcd, which include the fields added after 3.5."""
