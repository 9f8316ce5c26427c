"""Incrementally decodes a sequence of JSON values, such as watch or keep-alive requests."""

from collections.abc import Generator
from typing import Final

from trioetcd.api.json_codec import decoder as json_decode
from trioetcd.api.json_codec.scanner import LONG_BYTES, SPACE, JsonError, Scanner
from trioetcd.scheduling.slicing import run_to_completion
from trioetcd.util.stored_errors import detached

VALUE_SIZE_MAX: Final = 4 << 20
"""The default limit for one value. It fits etcd's default maximum request after base64 encoding."""


class StreamDecoder[T]:
    """Decodes a stream of messages of one class, optionally separated by whitespace.

    An invalid value terminates the stream. `feed` still returns any preceding messages, sets `error`, and raises it on
    the next call.
    """

    def __init__(self, cls: type[T], *, value_size_max: int = VALUE_SIZE_MAX) -> None:
        self._cls = cls
        self._value_size_max = value_size_max
        self._buffer = bytearray()  # holds at most one incomplete value between calls
        self._scanned = 0  # bytes of the buffer already scanned
        self._scanner = Scanner()
        self.error: JsonError | None = None

    def feed(self, data: bytes) -> list[T]:
        """Return the messages that `data` completes. Raises JsonError if the first of them is invalid."""
        return run_to_completion(self.feed_in_slices(data))

    def feed_in_slices(self, data: bytes) -> Generator[None, None, list[T]]:
        """Like `feed`, but yield every few milliseconds."""
        if self.error is not None:
            raise detached(self.error)
        self._buffer += data
        messages: list[T] = []
        try:
            yield from self._decode_complete_values(messages)
        except JsonError as error:
            self.error = detached(error)
            self._buffer.clear()
            if not messages:
                raise
        return messages

    def finish(self) -> list[T]:
        """Decode any remaining input at EOF. Raises JsonError if it is incomplete."""
        if self.error is not None:
            raise detached(self.error)
        rest = bytes(self._buffer.strip(SPACE))
        self._buffer.clear()
        return [json_decode.decode(self._cls, rest)] if rest else []

    def _decode_complete_values(self, messages: list[T]) -> Generator[None]:
        left = LONG_BYTES
        while self._scanned < len(self._buffer):
            start, stop = self._scanned, min(self._scanned + left, len(self._buffer))
            end = self._scanner.scan(self._buffer, start, stop)
            self._scanned = stop if end is None else 0
            left -= (stop if end is None else end) - start
            if end is not None:
                value = bytes(self._buffer[:end])
                del self._buffer[:end]
                self._scanner = Scanner()
                message = json_decode.decode_unsliced(self._cls, value)
                if message is None:
                    message, _ = yield from json_decode.decode_in_slices(self._cls, value, size_max=len(value))
                messages.append(message)
            if left <= 0:
                yield
                left = LONG_BYTES
        if self._scanned > self._value_size_max:
            raise JsonError(f"a value is larger than {self._value_size_max} bytes; send smaller requests")
