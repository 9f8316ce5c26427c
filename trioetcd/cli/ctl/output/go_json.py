"""The `json` output format, which matches Go's struct encoding instead of the JSON gateway's.

Integers are unquoted, bytes are base64, and zero values are omitted. Lease responses inline the header's fields.
"""

import base64
import json
from collections.abc import Mapping
from typing import Any, Final

from trioetcd.api import messages as m
from trioetcd.api.schema import FieldSpec, WireType, fields_of

_LEASE_NAMES: Final[dict[type, dict[str, str]]] = {
    m.LeaseGrantResponse: {"ID": "ID", "TTL": "TTL", "error": "Error"},
    m.LeaseKeepAliveResponse: {"ID": "ID", "TTL": "TTL"},
    m.LeaseTimeToLiveResponse: {"ID": "id", "TTL": "ttl", "grantedTTL": "granted-ttl", "keys": "keys"},
}
"""The JSON names of lease response fields, which are printed even when zero."""


def dump(value: object) -> str:
    """Encode compact JSON with Go's HTML escaping."""
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    for character in "<>&\u2028\u2029":
        text = text.replace(character, f"\\u{ord(character):04x}")
    return text


def as_go(message: object, *, is_hex: bool = False) -> Any:
    """Convert a response to the JSON value that Go would produce."""
    if isinstance(message, m.TxnResponse):
        return _txn(message)
    if (names := _LEASE_NAMES.get(type(message))) is not None:
        return _header(message) | {shown: _plain(getattr(message, name)) for name, shown in names.items()}
    if isinstance(message, m.LeaseLeasesResponse):
        return _header(message) | {"leases": [{"id": lease.ID} for lease in message.leases]}
    if isinstance(message, m.WatchResponse):
        return _watch(message)
    shown = {
        spec.name: _field(spec, value, is_hex=is_hex)
        for spec in fields_of(type(message))
        if (value := getattr(message, spec.name)) or (value is not None and spec.presence)
    }
    return _with_hex_ids(message, shown) if is_hex else shown


def _field(spec: FieldSpec, value: Any, *, is_hex: bool) -> Any:
    if spec.wire_type is WireType.MESSAGE:
        return [as_go(each, is_hex=is_hex) for each in value] if spec.repeated else as_go(value, is_hex=is_hex)
    return [_plain(each) for each in value] if spec.repeated else _plain(value)


def _plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, list):
        return [_plain(each) for each in value] or None
    return int(value) if isinstance(value, int) and not isinstance(value, bool) else value


def _header(message: Any) -> dict[str, Any]:
    header: dict[str, Any] = as_go(message.header or m.ResponseHeader())
    return header


def _with_hex_ids(message: object, shown: dict[str, Any]) -> dict[str, Any]:
    """Format cluster and member IDs in hexadecimal, as `etcdctl --hex` does in membership responses."""
    names = {m.ResponseHeader: ("cluster_id", "member_id"), m.Member: ("ID",)}.get(type(message), ())
    return shown | {name: f"{getattr(message, name):x}" for name in names}


def _txn(message: m.TxnResponse) -> dict[str, Any]:
    shown: dict[str, Any] = {}
    if message.header is not None:
        shown["header"] = as_go(message.header)
    if message.succeeded:
        shown["succeeded"] = True
    if message.responses:
        shown["responses"] = [{"Response": as_go(response)} for response in message.responses]
    return shown


def _watch(message: m.WatchResponse) -> Mapping[str, Any]:
    return {
        "Header": as_go(message.header or m.ResponseHeader()),
        "Events": [as_go(event) for event in message.events] or None,
        "CompactRevision": message.compact_revision,
        "Canceled": message.canceled,
        "Created": message.created,
        "CancelReason": message.cancel_reason,
    }
