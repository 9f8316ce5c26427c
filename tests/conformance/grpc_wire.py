"""The steps of the tables over gRPC: their JSON becomes protobuf, and what comes back becomes JSON again.

grpcio is the client. So a case is compared over both transports without being written twice. What is JSON's own, a body
that cannot be read, say, or a page that is no RPC, has no message to send (`JsonOnly`).
"""

from __future__ import annotations

import json
import queue
import threading
from collections.abc import Iterator, Mapping, Sequence

import grpc

from tests.harness.wire import Answer
from trioetcd.api import json_codec, proto_codec
from trioetcd.api.go_compat.scanner import JsonError
from trioetcd.api.services import RPCS, Rpc

METHODS = {path: rpc for rpc in RPCS for path in (*rpc.http_paths, rpc.grpc_path)}
SECONDS_MAX = 60.0
OPTIONS = (("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1))
GATEWAY_PREFIX = "grpc-metadata-"
"""Of header lines that the gateway hands on without it."""


class JsonOnly(Exception):
    """There is no message that says this."""


def method_of(path: str) -> Rpc:
    """The RPC behind a path, of the gateway or its own."""
    if path not in METHODS:
        raise JsonOnly(f"{path} is no call")
    return METHODS[path]


def encode(rpc: Rpc, body: bytes) -> bytes:
    """A request's JSON as protobuf."""
    if rpc.client_streaming:
        _check_one(body)
    try:
        return proto_codec.encode(json_codec.decode(rpc.request, body or b"{}"))
    except JsonError as unreadable:
        raise JsonOnly(f"{body[:100]!r} is no {rpc.request.__name__}") from unreadable


def _check_one(body: bytes) -> None:
    """A stream's body may hold several messages, or one and a half."""
    try:
        json.loads(body)
    except ValueError as more:
        raise JsonOnly(f"{body[:100]!r} is not one message") from more


def metadata_of(headers: Mapping[str, str]) -> list[tuple[str, str]]:
    """Header lines as the metadata that the gateway makes of them."""
    names = {name: name.lower().removeprefix(GATEWAY_PREFIX) for name in headers}
    if others := set(names.values()) - {"authorization", "token", "hasleader"}:
        raise JsonOnly(f"{others} are for the gateway")
    return [(names[name], value) for name, value in headers.items()]


def decode(rpc: Rpc, data: bytes) -> bytes:
    """A response's protobuf as JSON."""
    message = proto_codec.decode(rpc.response, data)
    assert proto_codec.encoded_size(message) == len(data), f"{data[:200]!r} holds more than a {rpc.response.__name__}"
    return json_codec.encode(message)


def error_body(error: grpc.RpcError) -> bytes:
    """The code and message of a call that failed."""
    return f'{{"code":{error.code().value[0]},"message":"{error.details()}"}}'.encode()


class Channel:
    """One connection for all calls that have one request."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._channel = grpc.insecure_channel(f"{address[0]}:{address[1]}", options=OPTIONS)

    def start(self, path: str, body: bytes, headers: Mapping[str, str]) -> Pending:
        """Send a request."""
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
        """End the connection."""
        self._channel.close()


class Pending:
    """A call that was sent."""

    def __init__(self, rpc: Rpc, call: grpc.Future) -> None:
        self._rpc = rpc
        self._call = call
        self._seconds = SECONDS_MAX

    def set_deadline(self, seconds: float) -> None:
        """Limit the time that `read_answer` may wait from now on."""
        self._seconds = seconds

    def read_answer(self) -> Answer:
        """The answer; of a streaming call all of them, a line each."""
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
        """Cancel it, if there is no answer yet."""
        self._call.cancel()


def lines_of(rpc: Rpc, responses: Iterator[bytes]) -> Iterator[bytes]:
    """The responses of a stream, each as the line that it would be in JSON; the last one says why it failed, if so."""
    try:
        for data in responses:
            yield b'{"result":' + decode(rpc, data) + b"}\n"
    except grpc.RpcError as error:
        yield b'{"error":' + error_body(error) + b"}\n"


class GrpcStream:
    """A streaming call on a connection of its own."""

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
        """Send one request message."""
        self._requests.put(encode(self._rpc, message))

    def finish(self) -> None:
        """End the requests; the answer goes on."""
        self._requests.put(None)

    def take(self, seconds: float = 5.0) -> bytes:
        """The next response. TimeoutError when none comes; b"" at the end."""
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
    """The same beside the newest release: fields that 3.5 does not have are compared too."""
