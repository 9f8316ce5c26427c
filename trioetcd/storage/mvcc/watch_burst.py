"""The responses that one apply batch causes on one watch stream.

As in etcd, a synced watcher gets one response per revision, and a stream's responses are in revision order. Clients
rely on both: some read only the first event of a response. A batch can cause hundreds of responses on each of a
thousand streams, which is too many to queue and send individually. They stay together until they are encoded, and
streams with equal bursts share that work.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate, groupby
from operator import attrgetter, itemgetter
from typing import Final, NamedTuple

from trioetcd.storage.mvcc.watch_delivery import SIZE_BYTES, SharedEvent, WatchDelivery

_REVISION: Final[Callable[[SharedEvent], int]] = attrgetter("kv.mod_revision")
_RESPONSE: Final = itemgetter(0, 1)
_EVENT: Final = itemgetter(2)

type Recipient = tuple[int, bool, bool]
"""The `watch_id`, `prev_kv` and `may_split` of a `WatchDelivery`."""


class Burst(NamedTuple):
    """Events in sending order, each with its recipient. A response ends where the recipient or the revision changes."""

    events: tuple[SharedEvent, ...]
    recipients: tuple[Recipient, ...]
    size_bytes: int
    is_part: bool = False  # of a burst that `split` has divided

    @classmethod
    def ordered(cls, events: Sequence[SharedEvent], recipients: Sequence[Recipient], size_bytes: int) -> Burst:
        """Merge the events of one recipient after another into revision order."""
        if recipients[0] == recipients[-1]:
            return cls(tuple(events), tuple(recipients), size_bytes)
        # The sort is stable, so each response's events stay adjacent.
        in_order = itemgetter(*sorted(range(len(events)), key=[*map(_REVISION, events)].__getitem__))
        return cls(in_order(events), in_order(recipients), size_bytes)

    def responses(self) -> Iterator[tuple[Recipient, int, Iterator[SharedEvent]]]:
        """Yield each response's recipient, revision and events. Consume the events before the next response."""
        rows = zip(self.recipients, map(_REVISION, self.events), self.events, strict=True)
        for (recipient, revision), group in groupby(rows, _RESPONSE):
            yield recipient, revision, map(_EVENT, group)

    def deliveries(self) -> Iterator[WatchDelivery]:
        for (watch_id, prev_kv, may_split), revision, events in self.responses():
            yield WatchDelivery(watch_id, revision, events=tuple(events), prev_kv=prev_kv, may_split=may_split)

    def split(self, bytes_max: int) -> Iterator[Burst]:
        """Divide the burst between responses. A part exceeds `bytes_max` only if it is a single response."""
        offsets = [0, *accumulate(map(SIZE_BYTES, self.events))]
        start = 0
        while start < len(self.events):
            end = bisect_right(offsets, offsets[start] + bytes_max) - 1
            while end > start and self._continues_response(end):
                end -= 1
            while end == start or self._continues_response(end):
                end += 1
            yield Burst(self.events[start:end], self.recipients[start:end], offsets[end] - offsets[start], is_part=True)
            start = end

    def _continues_response(self, index: int) -> bool:
        return (
            index < len(self.events)
            and self.events[index].mod_revision == self.events[index - 1].mod_revision
            and self.recipients[index] == self.recipients[index - 1]
        )
