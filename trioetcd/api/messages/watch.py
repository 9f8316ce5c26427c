"""Messages of the Watch service."""

from enum import IntEnum

from trioetcd.api.messages.common import Event, ResponseHeader
from trioetcd.api.schema import MaybeNone, boolean, bytes_, enum, enumeration, int64, message, nested, string


@enum("etcdserverpb.WatchCreateRequest.FilterType")
class FilterType(IntEnum):
    """The kinds of events that a watcher filters out."""

    NOPUT = 0
    NODELETE = 1


@message("etcdserverpb.WatchRequest")
class WatchRequest:
    """A request on a watch stream. Set exactly one field."""

    create_request: WatchCreateRequest | None = nested(1, lambda: WatchCreateRequest, oneof="request_union")
    cancel_request: WatchCancelRequest | None = nested(2, lambda: WatchCancelRequest, oneof="request_union")
    progress_request: WatchProgressRequest | None = nested(3, lambda: WatchProgressRequest, oneof="request_union")


@message("etcdserverpb.WatchCreateRequest")
class WatchCreateRequest:
    """Starts watching a key or a range of keys.

    `start_revision` is inclusive, and 0 selects only future changes. If `watch_id` is 0, the server assigns an ID.
    `progress_notify` requests periodic empty responses while there are no events. `fragment` allows the server to split
    large responses.
    """

    key: bytes = bytes_(1)
    range_end: bytes = bytes_(2)
    start_revision: int = int64(3)
    progress_notify: bool = boolean(4)
    filters: list[int] = enumeration(5, FilterType, repeated=True)
    prev_kv: bool = boolean(6)
    watch_id: int = int64(7)
    fragment: bool = boolean(8)


@message("etcdserverpb.WatchCancelRequest")
class WatchCancelRequest:
    """Cancels one watch on the stream."""

    watch_id: int = int64(1)


@message("etcdserverpb.WatchProgressRequest")
class WatchProgressRequest:
    """Requests the revision up to which all watches on the stream are current."""


@message("etcdserverpb.WatchResponse")
class WatchResponse:
    """A batch of events, a progress notification, or a notice that a watch was created or canceled.

    If the watch was canceled because its history was compacted, `compact_revision` is the oldest available revision.
    `fragment` is true if the batch continues in the next response.
    """

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    watch_id: int = int64(2)
    created: bool = boolean(3)
    canceled: bool = boolean(4)
    compact_revision: int = int64(5)
    cancel_reason: str = string(6)
    fragment: bool = boolean(7)
    events: list[Event] = nested(11, lambda: Event, repeated=True)
