"""Typed values, and mirrors that reflect the caller's own writes."""

from __future__ import annotations  # noqa: TID251 # many programs still have it

import math
import pickle
import subprocess
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta
from enum import StrEnum
from ipaddress import IPv4Address
from numbers import Real
from pathlib import Path
from typing import Annotated, Any, ClassVar, NamedTuple, NewType, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
import trio

from tests.client.flavors import FLAVORS, for_each_client
from tests.harness.servers import lone_member, running
from trioetcd.api import messages as m
from trioetcd.client import FutureRevision, InvalidValue, decode_value, log, put_op
from trioetcd.client.operations.values import encode_value
from trioetcd.client.operations.watch import Revisions
from trioetcd.testing.server import MemoryServer
from trioetcd.testing.virtual import VirtualEtcd


@dataclass
class Job:
    name: str
    tries: int = 0

    def __post_init__(self):
        if self.tries < 0:
            raise LookupError("the application's own check")


class Task(msgspec.Struct):
    name: str
    tries: int = 0


class Model(pydantic.BaseModel):
    name: str
    tries: int = pydantic.Field(default=0, ge=0)

    def __init__(self, name, tries=0, **_):
        super().__init__(name=name, tries=tries)


@pydantic.dataclasses.dataclass
class Checked:
    name: str
    tries: int = pydantic.Field(default=0, ge=0)


@pydantic.dataclasses.dataclass
class Blob:
    data: bytes
    tries: int = pydantic.Field(ge=0)


class Aliased(pydantic.BaseModel):
    user_name: str = pydantic.Field(alias="userName")


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


@dataclass
class Nested:
    inner: Checked


@dataclass(eq=False)
class Limit:
    rate: float | None
    extra: Any = None


@dataclass
class Either:
    """msgspec can write this union, but not read it as a whole."""

    one: Job | Limit
    more: tuple[int, ...] = (1,)


class Color(StrEnum):
    RED = "red"


class Plain:
    pass


@pytest.fixture
def etcd():
    with MemoryServer() as server:
        yield server


@pytest.mark.parametrize("kind", [Job, Task, Model, Checked])
@for_each_client
async def test_records_are_stored_as_json_wherever_a_value_is_written(flavor, etcd, kind):
    value = kind("é", 1)
    async with flavor.connect(etcd.endpoints) as client, client.register("k/register", value):
        await client.put("k/put", value)
        await client.put_if_absent("k/absent", value)
        await client.txn(success=[put_op("k/txn", value)])
        async with client.election("k").campaign(value), client.mirror("k/", prefix=True, value_type=kind) as mirror:
            assert [*mirror.values()] == [value] * 5
            assert [decode_value(pair, kind) async for pair in client.scan("k/", prefix=True)] == [value] * 5
        assert await client.get_value("k/put") == '{"name":"é","tries":1}'.encode()
        assert await client.get_value("k/put", value_type=kind) == value
        assert await client.get_value("missing", value_type=kind) is None
        queue = client.queue("q", value_type=kind)
        for _ in range(3):
            await queue.put(value)
        async with queue.work() as first, queue.claim() as second:
            assert [first, second.value, await queue.get()] == [value] * 3


def test_a_transaction_reads_its_own_typed_write(etcd):
    def retry(txn):
        txn.put("k", Job("a", txn.get("k", value_type=Job).tries + 1))
        return txn.get("k", value_type=Job)

    with etcd.connect() as client:
        client.put("k", Job("a"))
        assert client.transact(retry) == client.get_value("k", value_type=Job) == Job("a", 1)


@pytest.mark.parametrize("bad", [b"", b"\xff", b'{"name":1}', b'{"name":"a","tries":-1}'])
@for_each_client
async def test_a_value_that_does_not_decode_is_reported_and_does_not_end_the_mirror(flavor, etcd, caplog, bad):
    async with flavor.connect(etcd.endpoints) as client:
        await client.txn(success=[put_op("k/early", bad), put_op("k/late", Job("a")), put_op("k/good", Job("a"))])
        async with client.mirror("k/", prefix=True, value_type=Job, keep_last_valid=False) as mirror:
            await client.put("k/late", bad)
            await mirror.wait_synced()
            assert dict(mirror.snapshot()) == {"k/good": Job("a")}
            assert [(error.key, error.value) for error in mirror.errors.values()] == [
                (b"k/early", bad),
                (b"k/late", bad),
            ]
            assert ["k/early" in mirror.errors, "k/good" in mirror.errors] == [True, False]
            assert mirror.errors["k/late"] is mirror.errors.get("k/late") is mirror.errors[b"k/late"]
            log.flush()
            assert ["k/early" in caplog.text, "k/late" in caplog.text] == [True, True]
            with pytest.raises(InvalidValue, match="the value of b'k/late' is not a Job") as raised:
                await client.get_value("k/late", value_type=Job)
            assert pickle.loads(pickle.dumps(raised.value)).key == b"k/late"
            await client.delete("k/early")
            await client.put("k/late", Job("b"))
            await mirror.wait_synced()
            assert (mirror["k/late"], mirror.errors) == (Job("b"), {})


@for_each_client
async def test_a_queue_item_that_does_not_decode_is_not_lost(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        queue = client.queue("q", value_type=Job)
        for item in ("first", "second"):
            await queue.put(item)
        with pytest.raises(InvalidValue, match="the value of b'q/"):
            async with queue.work():
                pytest.fail("the block was entered without a value")
        async with queue.claim() as claim:
            with pytest.raises(InvalidValue):
                _ = claim.value
            claim.set_aside("failed")
        with pytest.raises(InvalidValue) as raised:
            await queue.get()
        assert (await client.queue("failed").get(), raised.value.value) == (b"first", b"second")


@pytest.mark.parametrize("kind", [Plain, list[Plain], Plain | None, int | str, str | None, Job("an instance")])
def test_an_unsupported_value_type_is_refused_before_any_read(etcd, kind):
    with etcd.connect() as client:
        for use in (client.get_value, client.queue, lambda *a, **k: client.mirror(*a, **k).__enter__()):
            with pytest.raises(TypeError, match="value_type"):
                use("k", value_type=kind)
        with pytest.raises(TypeError, match="expected bytes or str"):
            client.put("k", Job)


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        (5, int),
        (2**80, int),
        (-0.25, float),
        (False, bool),
        ("é", str),
        (b"\xff", bytes),
        (Color.RED, Color),
        ({"a": [1, None, {"b": "c"}]}, dict),
        ([1, 2], list[int]),
        ({"a": [Job("a")]}, dict[str, list[Job]]),
        ([Model("a")], list[Model]),
        (Nested(Checked("a")), Nested),
        (Aliased(userName="a"), Aliased),
        (Blob(b"\xff", 1), Blob),
    ],
    ids=repr,
)
async def test_a_value_reads_back_equal(autojump_clock, value, kind):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client:
        await client.put("k", value)
        await client.queue("q", value_type=kind).put(value)
        async with client.mirror("k", value_type=kind) as mirror:
            found = [mirror["k"], await client.get_value("k", value_type=kind)]
        found += [pair.value async for pair in client.scan("k", value_type=kind)]
        found.append(await client.queue("q", value_type=kind).get())
        assert [(one, type(one)) for one in found] == [(value, type(value))] * 4


@pytest.mark.parametrize(
    "value",
    [
        Job("a", math.inf),
        Job("a", 1.5),
        Limit(math.inf),
        Limit(1.0, extra=(1,)),
        Either(Limit(math.nan)),
        math.nan,
        [Limit(math.inf)],
        {1: "a"},
        {"day": date(2026, 1, 1)},
        Login(password="secret"),
    ],
    ids=repr,
)
def test_a_value_that_would_not_read_back_equal_is_refused(value):
    with pytest.raises(ValueError, match="would not read back equal: ") as raised:
        put_op("k", value)
    assert "secret" not in str(raised.value)


def test_records_that_0_6_0_could_write_are_still_written_and_read():
    assert put_op("k", Limit(1.5)).request_put.value == b'{"rate":1.5,"extra":null}'
    assert put_op("k", Either(Job("a"))).request_put.value == b'{"one":{"name":"a","tries":0},"more":[1]}'
    assert decode_value(m.KeyValue(value=b'{"data":"YWJj","tries":1}'), Blob) == Blob(b"abc", 1)


@dataclass(frozen=True)
class Envelope[T]:
    content: T


@dataclass(eq=False)
class Host:
    name: str


class Route(NamedTuple):
    host: Host


@pytest.mark.parametrize(
    ("kind", "value", "stored"),
    [
        (Sequence[str], ("a",), b'["a"]'),
        (dict[str, Sequence[int]] | None, {"a": ()}, b'{"a":[]}'),
        (Route, Route(Host("a")), b'[{"name":"a"}]'),
        (datetime, datetime(2026, 11, 1, 1, 30, tzinfo=ZoneInfo("America/New_York")), b'"2026-11-01T01:30:00-04:00"'),
    ],
    ids=["a tuple as a sequence", "a nested sequence", "a named tuple", "the hour that is repeated"],
)
def test_a_field_that_loses_nothing_is_stored_although_it_does_not_compare_equal(kind, value, stored):
    assert put_op("k", make_dataclass("Record", [("f", kind)])(value)).request_put.value == b'{"f":%s}' % stored


@pytest.mark.parametrize("annotation", ["__import__('sys').missing", "the size in bytes"])
def test_a_record_whose_annotation_cannot_be_evaluated_is_refused(annotation):
    kind = make_dataclass("Size", [("size", annotation)])
    with pytest.raises(ValueError, match=r"no Size can be read back: .* store it as a dictionary"):
        put_op("k", kind(3))
    assert put_op("k", vars(kind(3))).request_put.value == b'{"size":3}'
    with pytest.raises(TypeError, match="Size cannot be a value_type"):
        decode_value(m.KeyValue(value=b'{"size":3}'), kind)


def test_a_class_from_make_dataclass_is_a_value_type():
    kind = make_dataclass("Record", [("f", int)])
    assert decode_value(m.KeyValue(value=b'{"f":1}'), kind) == kind(1)


def test_a_generic_record_is_stored_without_its_type_arguments():
    stored = put_op("k", Envelope(Job("a"))).request_put.value
    assert decode_value(m.KeyValue(value=stored), Envelope[Job]) == Envelope(Job("a"))
    with pytest.raises(ValueError, match="would not read back equal"):
        put_op("k", Envelope(Limit(math.inf)))


def test_a_queue_writes_whatever_its_value_type_reads(etcd):
    with etcd.connect() as client:
        queue = client.queue("q", value_type=dict[int, set[date]])
        queue.put({1: {date(2026, 1, 1)}})
        with pytest.raises(ValueError, match="would not read back equal"):
            queue.put({"a": 1})
        assert (queue.qsize(), queue.get()) == (1, {1: {date(2026, 1, 1)}})


@pytest.mark.parametrize(
    ("kind", "template"), [(Model, b"%s"), (Checked, b"%s"), (Blob, b"%s"), (Nested, b'{"inner":%s}')]
)
def test_pydantic_validators_run_and_their_errors_do_not_quote_the_value(kind, template):
    with pytest.raises(InvalidValue, match=r"greater than or equal to 0") as raised:
        decode_value(m.KeyValue(value=template % b'{"name":"a","data":"","tries":-12345}'), kind)
    assert "12345" not in str(raised.value)


@pytest.mark.parametrize(
    ("kind", "value", "invalid"),
    [
        (pydantic.HttpUrl, pydantic.HttpUrl("https://example.com/a"), b'"secret"'),
        (Path, Path("a/b"), b"1"),
        (list[IPv4Address], [IPv4Address("127.0.0.1")], b'["secret"]'),
        (Upload := make_dataclass("Upload", [("to", Path), ("data", bytes)]), Upload(Path("a"), b"\xff"), b"{}"),
        (pydantic.AwareDatetime, datetime(2020, 1, 1, tzinfo=UTC), b'"2020-01-01T00:00:00"'),
        (pydantic.PositiveInt, 1, b"-1"),
        (dict[str, pydantic.PositiveInt], {"a": 1}, b'{"a":-1}'),
        (tuple[pydantic.PositiveInt, bytes], (1, b"\xff"), b'[-1,""]'),
    ],
)
def test_a_class_or_a_constraint_that_only_pydantic_knows_is_a_value_type(kind, value, invalid):
    assert decode_value(m.KeyValue(value=encode_value(value, kind)), kind) == value
    with pytest.raises(InvalidValue) as raised:
        decode_value(m.KeyValue(value=invalid), kind)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("kind", "value", "invalid"),
    [
        (Annotated[str, "a note"], "ab", b"\xff"),
        (pydantic.StrictStr, '"quoted"', b"\xff"),
        (pydantic.constr(max_length=2), "ab", b"secret"),
        (Annotated[NewType("Name", str), msgspec.Meta(max_length=2)], "ab", b"secret"),
        (pydantic.conbytes(max_length=2), b"\xff\xfe", b"secret"),
    ],
)
def test_annotated_text_and_bytes_are_read_as_they_are_written(kind, value, invalid):
    assert decode_value(m.KeyValue(value=encode_value(value, kind)), kind) == value
    with pytest.raises(InvalidValue) as raised:
        decode_value(m.KeyValue(value=invalid), kind)
    assert "secret" not in str(raised.value)


@pytest.mark.process
def test_the_stored_form_does_not_depend_on_whether_pydantic_was_imported():
    script = (
        "from pathlib import Path; from trioetcd.client.operations.values import encode_value; "
        "print(encode_value({b'abcd': Path('a')}, dict[bytes, Path]).decode(), end='')"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, check=True, timeout=120)
    assert done.stdout == encode_value({b"abcd": Path("a")}, dict[bytes, Path])


class Quota(TypedDict):
    burst: int


@pytest.mark.parametrize(
    ("item_type", "item"),
    [
        (NewType("Blob", bytes), b"abcd"),
        (bytearray, bytearray(b"abcd")),
        (pydantic.Base64Str, "abcd"),
        (pydantic.Base64UrlBytes, b"\xff\xfe\xfd"),
        (timedelta, timedelta(days=400)),
        (Quota, {"burst": 1}),
        (pydantic.Json[list[int]], [1]),
        (Annotated[list[int], pydantic.Json], [1]),
    ],
)
def test_a_constraint_does_not_change_how_a_value_is_stored(item_type, item):
    kind, stored = dict[pydantic.PositiveInt, item_type], msgspec.json.encode({1: item})
    assert decode_value(m.KeyValue(value=stored), kind) == {1: item}
    assert encode_value({1: item}, kind) == stored


@pytest.mark.parametrize("validator", [pydantic.BeforeValidator, pydantic.PlainValidator])
def test_a_validator_of_raw_input_is_not_given_a_decoded_value(validator):
    kind = list[Annotated[datetime, validator(datetime.fromisoformat)]]
    assert decode_value(m.KeyValue(value=b'["2020-01-01T00:00:00Z"]'), kind) == [datetime(2020, 1, 1, tzinfo=UTC)]


def record_of(**fields):
    return make_dataclass("Record", [(name, kind, None) for name, kind in fields.items()])


@pytest.mark.parametrize("other", [Job, Path, Checked])
def test_bytes_are_base64_beside_anything_but_a_model(other):
    kind = record_of(data=bytes, other=other | None)
    assert encode_value(kind(b"abcd")) == b'{"data":"YWJjZA==","other":null}'


@pytest.mark.parametrize("data", [bytes, bytes | None, NewType("Blob", bytes)])
@for_each_client
async def test_a_type_that_mixes_plain_bytes_with_a_model_is_refused(flavor, etcd, data):
    before, after = record_of(data=data), record_of(data=data, other=Model | None)
    async with flavor.connect(etcd.endpoints) as client:
        await client.put("k", before(b"abcd"))
        for kind in (after, pydantic.create_model("Outer", inner=(before, ...)), tuple[data, Model]):
            with pytest.raises(TypeError, match=r"pydantic\.Base64Bytes"):
                await client.get_value("k", value_type=kind)
        for value in (after(b"other"), [after(b"other")]):
            with pytest.raises(ValueError, match=r"`Record\.data` .*pydantic\.Base64Bytes"):
                await client.put("k", value)
        assert await client.get_value("k", value_type=before) == before(b"abcd")


def test_a_model_that_declares_base64_may_contain_a_dataclass_with_bytes():
    config = pydantic.ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")
    inner = record_of(data=bytes)
    model = pydantic.create_model("Encoded", __config__=config, items=(list[inner], ...))
    value = model(items=[inner(b"\xffab")])
    assert encode_value(value) == b'{"items":[{"data":"_2Fi"}]}'
    assert decode_value(m.KeyValue(value=encode_value([value])), list[model]) == [value]
    plain = pydantic.create_model("Plain", item=(inner, ...))
    for kind in (tuple[model, inner], pydantic.create_model("Outer", __config__=config, plain=(plain, ...))):
        with pytest.raises(TypeError, match="mixes plain `bytes`"):
            decode_value(m.KeyValue(value=b"{}"), kind)


def test_bytes_that_are_never_stored_may_stand_beside_a_model():
    kind = record_of(MAGIC=ClassVar[bytes], other=Model | None)
    assert decode_value(m.KeyValue(value=encode_value(kind())), kind) == kind()


def test_the_declaration_that_the_refusal_names_for_text_reads_it():
    kind = record_of(data=str, other=Model | None)
    assert decode_value(m.KeyValue(value=b'{"data":"abcd","other":null}'), kind) == kind("abcd")


@pytest.mark.parametrize("other", [Job, Checked, Model])
def test_the_declaration_that_the_refusal_names_has_one_encoding(other):
    stored = encode_value(record_of(data=bytes, other=Job | None)(b"abcd\xff\xfe\xfd"))
    kind = record_of(data=pydantic.Base64Bytes, other=other | None)
    assert decode_value(m.KeyValue(value=stored), kind) == kind(b"abcd\xff\xfe\xfd")
    assert encode_value(kind(b"abcd\xff\xfe\xfd")) == stored


def test_a_pydantic_dataclass_does_not_decode_bytes_twice():
    kind = record_of(declared=pydantic.Base64Bytes, plain=bytes, other=Checked | None)
    with pytest.raises(TypeError, match=r"declare all of them as pydantic\.Base64Bytes"):
        decode_value(m.KeyValue(value=b'{"declared":"YWJjZA==","plain":"YWJjZA=="}'), kind)


@pytest.mark.parametrize(("field_type", "value"), [(Iterable[str], ["a"]), (Real, 1.5)])
def test_a_field_of_an_abstract_type_holds_plain_json(field_type, value):
    kind = record_of(field=field_type)
    assert decode_value(m.KeyValue(value=encode_value(kind(value))), kind) == kind(value)


def test_bytes_that_only_a_model_holds_are_text():
    kind = pydantic.create_model("Text", data=(list[bytes], ...))
    assert encode_value(record_of(text=kind)(kind(data=[b"abcd"]))) == b'{"text":{"data":["abcd"]}}'


@for_each_client
async def test_a_typed_scan_continues_after_a_value_that_does_not_decode(flavor, etcd):
    async with flavor.connect(etcd.endpoints) as client:
        revision = (await client.txn(success=[put_op("k1", "bad"), put_op("k2", 2)])).header.revision
        scan = client.scan("k", prefix=True, value_type=int)
        with pytest.raises(InvalidValue, match="the value of b'k1' is not a int"):
            await anext(scan)
        assert [(pair.key, pair.value, pair.mod_revision) async for pair in scan] == [(b"k2", 2, revision)]
        with pytest.raises(ValueError, match="keys_only=True and value_type"):
            client.scan("k", keys_only=True, value_type=int)


@pytest.mark.process
def test_typed_values_do_not_import_pydantic():
    program = """
import sys
from trioetcd.client import decode_value, put_op
assert decode_value(put_op("k", {"a": 1}).request_put, dict[str, int]) == {"a": 1}
assert "pydantic" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True)


# -- reading your own writes


async def read_own_writes(client, *, passes_revision):
    async def sync(response):
        await mirror.wait_synced(response.header.revision if passes_revision else None)

    async with client.mirror("in/", prefix=True) as mirror:
        for number in range(20):
            await sync(await client.put("in/k", str(number)))
            assert mirror["in/k"] == b"%d" % number
        await sync(await client.put("outside"))
        await sync(await client.delete("in/missing"))
        await sync(await client.delete("in/k"))
        assert "in/k" not in mirror
        with pytest.raises(FutureRevision):
            await mirror.wait_synced(1000)
    with pytest.raises(RuntimeError, match="this mirror is closed"):
        await mirror.wait_synced()


@pytest.mark.parametrize("passes_revision", [False, True])
@for_each_client
async def test_a_synced_mirror_reflects_the_callers_writes(flavor, etcd, passes_revision):
    async with flavor.connect(etcd.endpoints) as client:
        await read_own_writes(client.namespace("app/"), passes_revision=passes_revision)


@pytest.mark.process
@pytest.mark.parametrize("kind", ["etcd", "newest-etcd"])
def test_a_synced_mirror_reflects_the_callers_writes_to_etcd(kind, tmp_path):
    async def main():
        async with FLAVORS["blocking"].connect(server.client_url) as client:
            await read_own_writes(client, passes_revision=False)

    server = lone_member(kind, tmp_path)
    with running(server):
        FLAVORS["blocking"].run(main)


async def test_a_synced_mirror_does_not_show_a_key_that_was_put_and_deleted_while_its_watch_lagged(
    autojump_clock, monkeypatch
):
    async def lagging(revisions, receive=Revisions.__anext__):
        events = await receive(revisions)
        await trio.sleep(1)
        return events

    monkeypatch.setattr(Revisions, "__anext__", lagging)
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client, client.mirror("k") as mirror:
        await client.put("k")
        await client.delete("k")
        await mirror.wait_synced()
        for _ in range(6):
            assert "k" not in mirror
            await trio.sleep(0.5)
        await client.put("k", "later")
        await mirror.wait_synced()
        assert mirror["k"] == b"later"


async def test_syncing_waits_for_a_stale_mirror_to_reload(autojump_clock):
    async with VirtualEtcd(1).running() as etcd, etcd.connect() as client, client.mirror("k") as mirror:
        await etcd.kill(0)
        await trio.sleep(10)
        await etcd.start(0)
        await client.put("k", "v")
        with trio.fail_after(10):
            await mirror.wait_synced()
        assert mirror["k"] == b"v"
