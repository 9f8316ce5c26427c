"""The watchers that wait for history, and the lanes in which they wait.

One replay reads a stretch of history for all watchers that wait in it, so its duration grows with their number. Clients
are therefore sorted into *lanes* by their number of unsynced watchers. Each lane has its own replays, and the lanes'
slices alternate, so a client with few watchers never waits for one with many. A lane for each client would be simpler,
but thousands of clients that resume together would then each read the history.

A revision is replayed as a whole, which takes seconds for a large deletion. The watchers whose next revision is one
therefore have a lane of their own, whatever their clients.
"""

import sys
from collections.abc import Callable, Hashable
from itertools import chain, count
from operator import attrgetter
from typing import Final

from trioetcd.storage.mvcc.watcher import Watcher

_CLIENT_LANES: Final = (range(1, 5), range(5, 129), range(129, sys.maxsize))
"""For each lane, the numbers of unsynced watchers that its clients have."""
DELETION_LANE: Final = range(0)
LANES: Final = (*_CLIENT_LANES, DELETION_LANE)
ALL_LANES: Final = range(1, sys.maxsize)

_LANE_STARTS: Final = frozenset(lane.start for lane in _CLIENT_LANES[1:])
_PLACE: Final[Callable[[Watcher], int]] = attrgetter("place")


class Unsynced:
    """A hub's unsynced watchers. `note_lane_change` is called when a client moves to another lane."""

    def __init__(self, note_lane_change: Callable[[], None]) -> None:
        self._note_lane_change = note_lane_change
        self.joined: Final[dict[Watcher, int]] = {}
        """Each watcher, with the store's revision when it joined the line. Read-only outside this class."""
        self.at_deletion: Final[dict[Watcher, None]] = {}
        """The watchers in `DELETION_LANE`. The hub updates it whenever an unsynced watcher gets a new position."""
        self._by_client: dict[Hashable, dict[Watcher, None]] = {}
        self._places = count()

    def add(self, watcher: Watcher, revision: int) -> None:
        """Put a watcher at the end of the line, even if it is already in it."""
        self.joined[watcher], watcher.place = revision, next(self._places)
        watchers = self._by_client.setdefault(watcher.stream.client, {})
        watchers.pop(watcher, None)  # keeps them in order, which makes sorting cheap
        watchers[watcher] = None
        if len(watchers) in _LANE_STARTS:
            self._note_lane_change()

    def remove(self, watcher: Watcher) -> None:
        watchers = self._by_client[watcher.stream.client]
        if len(watchers) in _LANE_STARTS:
            self._note_lane_change()
        del self.joined[watcher], watchers[watcher]
        self.at_deletion.pop(watcher, None)
        if not watchers:
            del self._by_client[watcher.stream.client]

    def in_lane(self, lane: range) -> list[Watcher]:
        """Return a lane's watchers, starting with the first in line."""
        if lane is DELETION_LANE:
            return sorted(self.at_deletion, key=_PLACE)
        line = sorted(chain.from_iterable(one for one in self._by_client.values() if len(one) in lane), key=_PLACE)
        if self.at_deletion and lane is not ALL_LANES:
            return [watcher for watcher in line if watcher not in self.at_deletion]
        return line
