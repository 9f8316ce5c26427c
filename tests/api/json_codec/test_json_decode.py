"""An example of each JSON decoding rule. The compiled and general decoders must always agree."""

from unittest.mock import patch

import pytest

from trioetcd.api import json_codec, proto_codec
from trioetcd.api import messages as m
from trioetcd.api.json_codec import general
from trioetcd.scheduling.slicing import run_to_completion


def _decode_generally(cls: type, text: bytes) -> object:
    with patch.object(general, "decode_single", return_value=None):
        return run_to_completion(json_codec.decode_in_slices(cls, text, size_max=1 << 30))[0]


INT64 = f"an integer from {-(2**63)} to {2**63 - 1}"


@pytest.mark.parametrize(
    "body", [b"", b" \r\n\t", b"null", b"null x", b"{}", b"{} trailing", b"{}{", b'{"unknown":{"key":[1]}}']
)
def test_an_empty_body_or_a_body_with_only_unknown_fields_decodes_to_an_empty_message(body: bytes) -> None:
    assert json_codec.decode(m.RangeRequest, body) == m.RangeRequest()


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (b'{"key":"Zm9v"}', m.RangeRequest(key=b"foo")),
        (b'{"key":"Zm9v"}{"key":"YmFy"}', m.RangeRequest(key=b"foo")),
        (b'{"key":"YmFy","key":"Zm9v"}', m.RangeRequest(key=b"foo")),
        (b'{"key":"Zm\\n9v\\r\\n"}', m.RangeRequest(key=b"foo")),
        (b'{"key":"\\u005am9v"}', m.RangeRequest(key=b"foo")),
        (b'{"key":"Zh=="}', m.RangeRequest(key=b"f")),
        (b'{"key":[102,null]}', m.RangeRequest(key=b"f\0")),
        (b'{"key":null,"limit":null}', m.RangeRequest()),
        (b'{"range_end":"YQ==","rangeEnd":"Yg=="}', m.RangeRequest(range_end=b"b")),
        (b'{"rangeEnd":"Yg==","range_end":"YQ=="}', m.RangeRequest(range_end=b"b")),
        (b'{"rangeEnd":null,"range_end":"YQ=="}', m.RangeRequest()),
        (b'{"RANGE_END":"YQ=="}', m.RangeRequest()),
        (b'{"limit":5}', m.RangeRequest(limit=5)),
        (b'{"limit":"-5"}', m.RangeRequest(limit=-5)),
        (b'{"limit":" 5 "}', m.RangeRequest(limit=5)),
        (b'{"limit":"null"}', m.RangeRequest()),
        (b'{"limit":-0}', m.RangeRequest()),
        (b'{"limit":"9223372036854775807"}', m.RangeRequest(limit=(1 << 63) - 1)),
        (b'{"sort_order":"DESCEND","sortTarget":"VALUE"}', m.RangeRequest(sort_order=2, sort_target=4)),
        (b'{"sort_order":7}', m.RangeRequest(sort_order=7)),
        (b'{"sort_order":null}', m.RangeRequest()),
        (b'{"serializable":true,"keysOnly":false}', m.RangeRequest(serializable=True)),
        (b'{"limit":2.0}', m.RangeRequest(limit=2)),
        (b'{"limit":"-2.50e1"}', m.RangeRequest(limit=-25)),
        (b'{"revision":7.587888014230913e+18}', m.RangeRequest(revision=7587888014230913000)),
        (b'{"sort_order":2.0}', m.RangeRequest(sort_order=2)),
        (b'{"limit":0e99999999999999999999}', m.RangeRequest()),
        (b'{"limit":"-0.00E-99999999999999999999"}', m.RangeRequest()),
        (b'{"key":"Zm8"}', m.RangeRequest(key=b"fo")),
        (b'{"key":"Zm9v\\nZg"}', m.RangeRequest(key=b"foof")),
        (b'{"key":"-_8="}', m.RangeRequest(key=b"\xfb\xff")),
        (b'{"key":"-_8"}', m.RangeRequest(key=b"\xfb\xff")),
        (b'{"key":"YQ","sort_order":"2"}', m.RangeRequest(key=b"a")),
        (b'{"sort_order":"descend","limit":1}', m.RangeRequest(limit=1)),
        (b'{"sort_order":"\\u0044ESCEND"}', m.RangeRequest(sort_order=2)),
    ],
)
def test_valid_bodies_are_decoded(body: bytes, expected: m.RangeRequest) -> None:
    assert json_codec.decode(m.RangeRequest, body) == expected
    assert _decode_generally(m.RangeRequest, body) == expected


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b'{"key":', ": the input ends within a value"),
        (b"hello", " at byte 0: expected a value, got 'h'"),
        (b"key=Zm9v", " at byte 0: expected a value, got 'k'"),
        (b'{"key"}', " at byte 6: expected ':', got '}'"),
        (b'{"key":1,}', " at byte 9: expected a quoted name, got '}'"),
        (b'{"key":1 "a"', " at byte 9: expected ',' or '}', got '\"'"),
        (b"['", ' at byte 1: expected a value, got "\'"'),
        (b'"\n"', " at byte 1: expected an escaped control character, got '\\n'"),
        (b"\xef\xbb\xbf{}", " at byte 0: expected a value, got '\\xef'"),
        (b"[" * 10_001, " at byte 10000: nested more than 10000 levels deep"),
        *((body, ": the message must be an object") for body in (b"[]", b'"x"', b"5x", b"5", b"true")),
        *(
            (b'{"key":%b}' % value, ": key must be a base64 string")
            for value in (b"5", b"[256]", b'"foo!"', b'"Zg="', b'"Z"', b'"-/8="', b'"Zg==Zg=="')
        ),
        *(
            (b'{"limit":%b}' % value, f": limit must be {INT64}")
            for value in rb"""
                2.5 "2e-1" 1e999999999 1e99999999999999999999 -0.1e99999999999999999999 1e-99999999999999999999 1e30
                "05" "1_0" "" "-" "\u0035" true
            """.split()
        ),
        (b'{"serializable":"true"}', ": serializable must be true or false"),
        (b'{"serializable":1}', ": serializable must be true or false"),
        (b'{"sort_order":1e10}', ": sort_order must be an integer from -2147483648 to 2147483647"),
        (b'{"serializable":1,"limit":"x"}', f": limit must be {INT64}"),
    ],
)
def test_invalid_bodies_are_rejected(body: bytes, message: str) -> None:
    with pytest.raises(json_codec.JsonError) as refusal:
        json_codec.decode(m.RangeRequest, body)
    assert refusal.value.message == f"invalid JSON{message}"


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b'{"success":{}}', "success must be an array"),
        (b'{"success":[5]}', "each element of success must be an object"),
        (b'{"success":[{"requestPut":[]}]}', "request_put must be an object"),
    ],
)
def test_an_invalid_field_in_a_nested_message_is_rejected_and_its_name_is_reported(body: bytes, message: str) -> None:
    with pytest.raises(json_codec.JsonError, match=message):
        json_codec.decode(m.TxnRequest, body)


def test_minus_zero_is_rejected_for_unsigned_fields() -> None:
    with pytest.raises(json_codec.JsonError, match="memberID must be an integer from 0 to"):
        json_codec.decode(m.AlarmRequest, b'{"memberID":-0}')
    assert json_codec.decode(m.AlarmRequest, b'{"memberID":0}') == m.AlarmRequest()


def test_the_oneof_field_declared_last_in_the_schema_wins_when_several_are_set() -> None:
    operation = json_codec.decode(m.RequestOp, b'{"request_put":{"key":"YQ=="},"request_range":{"key":"Yg=="}}')
    assert operation == m.RequestOp(request_put=m.PutRequest(key=b"a"))
    compare = json_codec.decode(m.Compare, b'{"lease":"0","value":"","version":1}')
    assert compare == m.Compare(lease=0)


def test_null_in_a_list_decodes_to_a_default_element() -> None:
    assert json_codec.decode(m.TxnRequest, b'{"success":[null,{}]}') == m.TxnRequest(
        success=[m.RequestOp(), m.RequestOp()]
    )
    assert json_codec.decode(m.WatchCreateRequest, b'{"filters":[null,"NODELETE"]}').filters == [0, 1]


def test_an_unknown_enum_name_in_a_list_is_skipped() -> None:
    assert json_codec.decode(m.WatchCreateRequest, b'{"filters":["NOSUCH","NODELETE"]}').filters == [1]


def test_a_message_over_the_size_limit_is_discarded_but_its_size_is_returned() -> None:
    body = b'{"success":[%b]}' % b",".join([b'{"request_put":{"key":"YQ=="}}'] * 1000)
    size = proto_codec.encoded_size(json_codec.decode(m.TxnRequest, body))
    for size_max, count in ((size, 1000), (size - 1, 0)):
        message, found = run_to_completion(json_codec.decode_in_slices(m.TxnRequest, body, size_max=size_max))
        assert (len(message.success), found) == (count, size)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (b"\\ud83d\\ude00", "\U0001f600"),
        (b"\\ud83d", "\ufffd"),
        (b"\\ude00\\ud83d", "\ufffd\ufffd"),
        (b"\\ud83dx", "\ufffdx"),
        (b"a\xff\xe2\x82b", "a\ufffd\ufffd\ufffdb"),
        (b'\\b\\f\\n\\r\\t\\/\\\\\\"', '\b\f\n\r\t/\\"'),
    ],
)
def test_invalid_unicode_decodes_to_the_replacement_character(text: bytes, expected: str) -> None:
    assert json_codec.decode(m.AuthRoleAddRequest, b'{"name":"%b"}' % text) == m.AuthRoleAddRequest(name=expected)


def _nested_transaction(depth: int) -> bytes:
    return b'{"success":[{"request_txn":' * depth + b"{}" + b"}]}" * depth


def test_messages_decode_up_to_the_nesting_limit_and_are_rejected_beyond_it() -> None:
    deepest = _nested_transaction(128)
    for decode in (json_codec.decode, _decode_generally):
        assert json_codec.encode(decode(m.TxnRequest, deepest)) == deepest
    for depth in (129, 300, 3_000):
        with pytest.raises(json_codec.JsonError, match="maximum nesting depth of 256"):
            json_codec.decode(m.TxnRequest, _nested_transaction(depth))


@pytest.mark.parametrize(
    "body", [b"", b"null", b"7", b'{"ID":"7"}{}', b'{"ID":"7"} x', b'{"ID":7', b'{"ID":"\\u0037"}']
)
def test_the_single_message_fast_path_returns_none_for_input_that_needs_the_full_parser(body: bytes) -> None:
    assert json_codec.decode_single(m.LeaseKeepAliveRequest, body) is None


@pytest.mark.parametrize("body", [b'{"ID":"7"}', b'\n {"ID": 7}\r\n'])
def test_the_single_message_fast_path_decodes_a_keep_alive_request(body: bytes) -> None:
    assert json_codec.decode_single(m.LeaseKeepAliveRequest, body) == m.LeaseKeepAliveRequest(ID=7)
