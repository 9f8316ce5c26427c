"""A small gRPC caller over any Trio stream, which shares no HTTP/2 code with trioetcd."""

import math

import h2.connection
import h2.events
import h2.settings
import trio

from trioetcd.api import proto_codec

_WINDOW_BYTES = 1 << 30
_FRAME_BYTES = 16 << 10


class Call:
    """One gRPC stream."""

    def __init__(self, channel: Channel, number: int) -> None:
        self._channel, self._number = channel, number
        self.events, self._received = trio.open_memory_channel[h2.events.Event](math.inf)
        self._buffer = bytearray()

    def send(self, message: object, *, is_last: bool = False) -> None:
        data = proto_codec.encode(message)
        data = b"\0" + len(data).to_bytes(4) + data
        for start in range(0, len(data), _FRAME_BYTES):
            end = start + _FRAME_BYTES
            self._channel.h2.send_data(self._number, data[start:end], end_stream=is_last and end >= len(data))
        self._channel.flush()

    async def receive[T](self, kind: type[T]) -> T:
        while len(self._buffer) < (end := 5 + int.from_bytes(self._buffer[1:5])):
            event = await self._received.receive()
            if isinstance(event, h2.events.DataReceived):
                self._buffer += event.data
            elif not isinstance(event, h2.events.ResponseReceived) or event.stream_ended:
                raise ConnectionError(f"the call ended without a response: {event}")
        message = proto_codec.decode(kind, bytes(self._buffer[5:end]))
        del self._buffer[:end]
        return message

    async def wait_for(self, kind: type[h2.events.Event]) -> None:
        """Skip responses until an event of this kind."""
        while not isinstance(await self._received.receive(), kind):
            pass

    def cancel(self) -> None:
        self._channel.h2.reset_stream(self._number, 8)
        self._channel.flush()


class Channel:
    """A gRPC connection that sends the headers and the bandwidth pings of etcd's Go client."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._calls: dict[int, Call] = {}
        self._has_output = trio.Event()
        self._is_ping_pending = False
        self.h2 = h2.connection.H2Connection()
        self.h2.initiate_connection()
        self.h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: _WINDOW_BYTES})
        self.h2.increment_flow_control_window(_WINDOW_BYTES)

    def open(self, method: str, *extra: tuple[str, str]) -> Call:
        number = self.h2.get_next_available_stream_id()
        path = method if method.startswith("/") else f"/etcdserverpb.{method}"
        target = [(":method", "POST"), (":scheme", "https"), (":path", path), (":authority", "m")]
        fields = [("content-type", "application/grpc"), ("user-agent", "grpc-go/1.75.0"), ("te", "trailers")]
        self.h2.send_headers(number, [*target, *fields, *extra, ("client-api-version", "3.7")])
        call = self._calls[number] = Call(self, number)
        return call

    async def call[T](self, method: str, request: object, kind: type[T]) -> T:
        # A deadline's remaining time differs from call to call, so header compression cannot index it.
        call = self.open(method, ("grpc-timeout", f"{9_999_000 + len(self._calls) % 997}u"))
        call.send(request, is_last=True)
        return await call.receive(kind)

    def flush(self) -> None:
        self._has_output.set()

    async def write(self) -> None:
        while True:
            await self._has_output.wait()
            self._has_output = trio.Event()
            if data := self.h2.data_to_send():
                await self._stream.send_all(data)

    async def read(self) -> None:
        async for data in self._stream:
            for event in self.h2.receive_data(data):
                if isinstance(event, h2.events.PingAckReceived):
                    self._is_ping_pending = False
                elif isinstance(event, h2.events.DataReceived) and not self._is_ping_pending:
                    self._is_ping_pending = True
                    self.h2.increment_flow_control_window(event.flow_controlled_length or 1)
                    self.h2.ping(bytes(8))
                call = self._calls.get(getattr(event, "stream_id", 0))
                if call and not isinstance(event, h2.events.WindowUpdated):
                    call.events.send_nowait(event)
            self.flush()
