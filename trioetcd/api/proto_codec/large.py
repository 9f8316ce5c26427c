"""Decodes large protobuf messages in slices of about a millisecond, by feeding pieces to the generated decoders."""

from functools import cache
from typing import Final

from trioetcd.api.proto_codec.decoder import DECODERS, malformed
from trioetcd.api.proto_codec.wire import is_packed, skip_field, skip_group, tag_of
from trioetcd.api.schema import FieldSpec, fields_of
from trioetcd.scheduling.slicing import Slices
from trioetcd.util.varint import VarintOverflow, read_varint, varint

UNSLICED_BYTES_MAX: Final = 16 << 10
"""Any message up to this size decodes within a few milliseconds, so it needs no slices."""
SHORT_BYTES: Final = 4096
"""Within a large message, fields up to this size are decoded in one piece."""
_SLICE_BYTES: Final = 8192
"""The work of one slice, in bytes of short fields."""
_FIELD_COST: Final = 8  # charged in addition to the size, because tiny fields cost the most per byte
_LONG_FIELD_COST: Final = 32
_VARINT_BYTES_MAX: Final = 10
_START_GROUP: Final = 3


def decode_in_slices[T](cls: type[T], data: bytes) -> Slices[T]:
    """Like `proto_codec.decode`. A message that consists of a few long values takes a single slice."""
    message = cls()
    yield from _SlicedDecoder(data).merge(message, 0, len(data), 0)
    return message


@cache
def _fields_by_tag(cls: type) -> dict[int, FieldSpec]:
    return {tag_of(spec, packed=packed): spec for spec in fields_of(cls) for packed in (False, is_packed(spec))}


class _SlicedDecoder:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self._budget = _SLICE_BYTES

    def merge(self, message: object, position: int, end: int, depth: int) -> Slices[None]:
        """Merge the fields between two positions into `message`."""
        data = self._data
        pending = position  # the start of a run of short fields that are not decoded yet
        try:
            while position < end:
                start = position
                tag, position = read_varint(data, position)
                if tag & 7 == _START_GROUP and 0 < tag >> 3 < 1 << 29:
                    position = yield from skip_group(data, position, tag)
                else:
                    position = skip_field(data, position, tag)
                if position > end:
                    raise malformed(type(message), end, IndexError())
                if position - start > SHORT_BYTES:
                    _merge(message, data[pending:start], depth)
                    pending = position
                    yield from self._merge_long_field(message, start, position, depth)
                    self._budget -= _LONG_FIELD_COST
                else:
                    self._budget -= _FIELD_COST + position - start
                if self._budget <= 0:
                    _merge(message, data[pending:position], depth)
                    pending, self._budget = position, _SLICE_BYTES
                    yield
        except (IndexError, VarintOverflow) as error:
            raise malformed(type(message), end, error) from None
        _merge(message, data[pending:end], depth)

    def _merge_long_field(self, message: object, start: int, end: int, depth: int) -> Slices[None]:
        data = self._data
        cls: type = type(message)
        tag, position = read_varint(data, start)
        spec = _fields_by_tag(cls).get(tag)
        if spec is None:
            return
        _, position = read_varint(data, position)
        if spec.message is not None:
            # An empty occurrence creates the nested message, and applies the rules for oneofs and depth.
            _merge(message, varint(tag) + varint(0), depth)
            value = getattr(message, spec.name)
            yield from self.merge(value[-1] if spec.repeated else value, position, end, depth + 1)
        elif is_packed(spec) and position < end:
            while position < end:
                stop = min(position + _SLICE_BYTES, end)
                while stop < min(end, position + _SLICE_BYTES + _VARINT_BYTES_MAX) and data[stop - 1] > 127:
                    stop += 1
                _merge(message, varint(tag) + varint(stop - position) + data[position:stop], depth)
                position = stop
                yield
        else:
            DECODERS[cls](data, start, end, message, depth)


def _merge(message: object, fields: bytes, depth: int) -> None:
    if fields:
        DECODERS[type(message)](fields, 0, len(fields), message, depth)
