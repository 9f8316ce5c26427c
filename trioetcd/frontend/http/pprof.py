"""Serves CPU profiles for `go tool pprof` at `/debug/pprof/` (`--enable-pprof`).

The format is pprof's gzipped profile.proto. Samples refer to strings, functions and locations by table index.
"""

import gzip
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import parse_qs

from trioetcd.api.proto_codec import encode
from trioetcd.api.schema import int64, message, nested, string
from trioetcd.frontend.http.pages import Page
from trioetcd.frontend.http.response_headers import TEXT, Cors, Head
from trioetcd.frontend.http.routes import Route
from trioetcd.net.http11 import HeaderList, Request, ServerConnection
from trioetcd.node.calls import CallContext
from trioetcd.node.diagnostics.profiling import PERIOD_SECONDS, CodeLocation, ProfilerBusy, SampleStacks

SECONDS_DEFAULT: Final = 30
SECONDS_MAX: Final = 600

_BINARY: Final[HeaderList] = (
    (b"Content-Type", b"application/octet-stream"),
    (b"Content-Disposition", b'attachment; filename="profile"'),
)
_INDEX: Final = b"""/debug/pprof/profile?seconds=30   CPU profile: go tool pprof http://HOST:PORT/debug/pprof/profile
/debug/pprof/cmdline              the command line
/debug/tasks                      every task of the member, in place of goroutines
"""

_PERIOD_NANOSECONDS: Final = int(PERIOD_SECONDS * 1e9)


def pprof_rows(*, sample: SampleStacks, command_line: Iterable[str], cors: Cors) -> Mapping[str, Route]:
    """Return the routes under `/debug/pprof/`."""
    words = "\0".join(command_line).encode("utf-8", "surrogateescape")
    get = frozenset({"GET"})
    return {
        "/debug/pprof/": Route(Page(cors, TEXT, lambda _: _INDEX), get, b"GET"),
        "/debug/pprof/cmdline": Route(Page(cors, TEXT, lambda _: words), get, b"GET"),
        "/debug/pprof/profile": Route(ProfilePage(sample, cors), get, b"GET"),
    }


class ProfilePage:
    """Samples stacks for the requested duration and responds with the profile."""

    is_stream = False

    def __init__(self, sample: SampleStacks, cors: Cors) -> None:
        self._sample = sample
        self._ok = Head(cors, 200, _BINARY)
        self._refused = Head(cors, 400, TEXT)
        self._busy = Head(cors, 500, TEXT)

    async def handle(self, connection: ServerConnection, request: Request, _: CallContext) -> None:
        text = parse_qs(request.query).get("seconds", [str(SECONDS_DEFAULT)])[0]
        seconds = int(text) if text.isascii() and text.isdigit() and len(text) < len(str(SECONDS_MAX)) + 1 else 0
        if not 0 < seconds <= SECONDS_MAX:
            reason = f"seconds={text!r:.40}: expected an integer from 1 to {SECONDS_MAX}\n".encode()
            await connection.respond_prepared(self._refused.prepared(request.headers), reason)
            return
        try:
            stacks = await self._sample(seconds)
        except ProfilerBusy:
            body = b"Could not enable CPU profiling: cpu profiling already in use\n"
            await connection.respond_prepared(self._busy.prepared(request.headers), body)
            return
        await connection.respond_prepared(self._ok.prepared(request.headers), encode_profile(stacks, seconds=seconds))


@message("perftools.profiles.ValueType")
class ValueType:
    """The type and unit of a sample value, as string table indexes."""

    type: int = int64(1)
    unit: int = int64(2)


@message("perftools.profiles.Sample")
class Sample:
    """A stack trace, innermost frame first, with its sample count and CPU time."""

    location_id: list[int] = int64(1, repeated=True)
    value: list[int] = int64(2, repeated=True)


@message("perftools.profiles.Line")
class Line:
    function_id: int = int64(1)
    line: int = int64(2)


@message("perftools.profiles.Location")
class Location:
    id: int = int64(1)
    line: list[Line] = nested(4, lambda: Line, repeated=True)


@message("perftools.profiles.Function")
class Function:
    id: int = int64(1)
    name: int = int64(2)
    system_name: int = int64(3)
    filename: int = int64(4)
    start_line: int = int64(5)


@message("perftools.profiles.Profile")
class Profile:
    sample_type: list[ValueType] = nested(1, lambda: ValueType, repeated=True)
    sample: list[Sample] = nested(2, lambda: Sample, repeated=True)
    location: list[Location] = nested(4, lambda: Location, repeated=True)
    function: list[Function] = nested(5, lambda: Function, repeated=True)
    string_table: list[str] = string(6, repeated=True)
    duration_nanos: int = int64(10)
    period_type: ValueType | None = nested(11, lambda: ValueType)
    period: int = int64(12)


def encode_profile(stacks: Mapping[tuple[CodeLocation, ...], int], *, seconds: int) -> bytes:
    """Encode stack sample counts as a gzipped pprof profile."""
    strings, functions, locations = _Table(""), _Table[tuple[str, str, int]](), _Table[CodeLocation]()
    samples = ValueType(strings.index("samples"), strings.index("count"))
    time = ValueType(strings.index("cpu"), strings.index("nanoseconds"))
    profile = Profile(
        sample_type=[samples, time],
        duration_nanos=seconds * 1_000_000_000,
        period_type=time,
        period=_PERIOD_NANOSECONDS,
    )
    for stack, count in stacks.items():
        ids = [1 + locations.index(place) for place in stack]
        profile.sample.append(Sample(ids, [count, count * _PERIOD_NANOSECONDS]))
    for number, place in enumerate(locations.rows, 1):
        function = 1 + functions.index((place.function, place.file, place.first_line))
        profile.location.append(Location(number, [Line(function, place.line)]))
    for number, (name, file, first_line) in enumerate(functions.rows, 1):
        names = strings.index(name), strings.index(name), strings.index(file)
        profile.function.append(Function(number, *names, first_line))
    profile.string_table = [text.encode("utf-8", "replace").decode() for text in strings.rows]
    return gzip.compress(encode(profile), compresslevel=1)


class _Table[Row]:
    """Assigns indexes to distinct values in order of first use."""

    def __init__(self, *rows: Row) -> None:
        self._indexes = {row: index for index, row in enumerate(rows)}

    def index(self, row: Row) -> int:
        return self._indexes.setdefault(row, len(self._indexes))

    @property
    def rows(self) -> list[Row]:
        return [*self._indexes]
