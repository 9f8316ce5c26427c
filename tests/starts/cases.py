"""The combinations. A case gives each of three members a directory state, in the order in which they start.

The members of a founded cluster are interchangeable, so ordered states cover every start order. Where one member is
special, as the founder or the member of an earlier release, a suite exists for each of its three positions.
"""

from enum import Enum
from itertools import product
from typing import NamedTuple

from tests.harness.releases import PREVIOUS
from tests.starts.restores import Listing, Restore, distinct_restores


class State(Enum):
    INTACT = "I"
    LAGGING = "L"
    ROLLED_BACK = "B"
    EMPTY = "E"
    COPY = "C"
    FORCED = "F"
    STALE_FORCED = "S"
    RESTORED = "R"
    ETCDUTL = "U"
    RESTORED_OTHER = "r"
    ETCDUTL_OTHER = "u"
    NO_FLAGS = "N"
    ETCDUTL_NO_FLAGS = "n"
    OWN_FLAGS = "O"
    ETCDUTL_OWN_FLAGS = "o"
    ONLY_NAME = "M"
    ONLY_URL = "P"


LEGEND = """\
Three members write the keys a, b and c, and are stopped. Their directories are then given these states:

  I  intact                                    F  intact, with --force-new-cluster
  L  lagging: it lacks c                       S  rolled back, with --force-new-cluster
  B  rolled back: it lacks b and c             R  restored from a snapshot with a and b;   r  with only a
  E  empty                                     U  the same, but restored by etcdutl;       u  with only a
  C  a copy of the next member's directory     N  like R, but restored without any flag;   n  by etcdutl
  M  like N, but with its --name               O  like N, but with its name and peer URL;  o  by etcdutl
  P  like N, but with its peer URL

R, U, N, n, O, o, M and P are all the directories that a restore's flags can produce. The last six are clusters of one.
"""

_RESTORED_BY = {
    Restore(is_etcdutl=False, has_name=True, has_url=True, listing=Listing.ALL): State.RESTORED,
    Restore(is_etcdutl=True, has_name=True, has_url=True, listing=Listing.ALL): State.ETCDUTL,
    Restore(is_etcdutl=False, has_name=False, has_url=False, listing=Listing.ABSENT): State.NO_FLAGS,
    Restore(is_etcdutl=True, has_name=False, has_url=False, listing=Listing.ABSENT): State.ETCDUTL_NO_FLAGS,
    Restore(is_etcdutl=False, has_name=True, has_url=True, listing=Listing.OWN): State.OWN_FLAGS,
    Restore(is_etcdutl=True, has_name=True, has_url=True, listing=Listing.OWN): State.ETCDUTL_OWN_FLAGS,
    Restore(is_etcdutl=False, has_name=True, has_url=False, listing=Listing.ABSENT): State.ONLY_NAME,
    Restore(is_etcdutl=False, has_name=False, has_url=True, listing=Listing.ABSENT): State.ONLY_URL,
}
"""Only names the generated restores. A new directory without a letter here fails at import."""

_ORIGINAL = {State.RESTORED_OTHER: State.RESTORED, State.ETCDUTL_OTHER: State.ETCDUTL}
FORCED = {State.FORCED, State.STALE_FORCED}
RESTORED = {_RESTORED_BY[one]: one for one in distinct_restores()}
RESTORED |= {other: RESTORED[first] for other, first in _ORIGINAL.items()}
LONE = frozenset(state for state, restore in RESTORED.items() if restore.listing is not Listing.ALL)


def _states(letters):
    return tuple(map(State, letters))


_BASIC = _states("ILBEFR")


class Past(Enum):
    """How the cluster came to be."""

    FOUNDED = "founded"
    GROWN = "grown"
    JOINED = "joined"
    CAPITALS = "capitals"
    RESTORED = "restored"
    PROMOTED = "promoted"
    REGROWN = "regrown"
    FIVE = "five"


class Suite(NamedTuple):
    name: str
    description: str
    needs: frozenset[State] = frozenset()
    """Cases without any of these states would repeat those of another suite."""
    is_busy: bool = False
    is_partitioned: bool = False
    keeps_intact_running: bool = False
    is_electing: bool = False
    shares_wal: bool = False
    mixes_restores: bool = True
    lookup_seconds: float = 0
    past: Past = Past.FOUNDED
    founder: int | None = None
    """The member that was alone at first, or after the force."""
    states: tuple[State, ...] = _states("ILBECFSRUru")
    earlier: int | None = None
    settings: tuple[tuple[str, object], ...] = ()
    has_root_password: bool = False

    @property
    def size(self):
        return 5 if self.past is Past.FIVE else 3


_EMPTY = frozenset({State.EMPTY})
_LONE_FORMS = (State.INTACT, *(one for one in State if one in LONE))
_AUTO_REPLACE = (("auto_replace", True),)
_POSITIONS = ("first", "second", "third")

SUITES = {
    suite.name: suite
    for suite in (
        Suite("quiet", "The members start one by one. Clients only read until all have started."),
        Suite("busy", "The members start one by one. Clients write after each start.", is_busy=True),
        Suite(
            "running",
            "Intact members keep running, and the others start one by one.",
            needs=frozenset({State.INTACT}),
            keeps_intact_running=True,
        ),
        Suite(
            "apart-quiet",
            "The members start together, with the third cut off. Clients only read until the partition heals.",
            is_partitioned=True,
        ),
        Suite(
            "apart-busy",
            "The members start together, with the third cut off. Clients write to both sides before it heals.",
            is_partitioned=True,
            is_busy=True,
        ),
        Suite(
            "existing",
            "Like busy, with --initial-cluster-state=existing.",
            needs=_EMPTY,
            is_busy=True,
            settings=(("initial_cluster_state", "existing"),),
        ),
        Suite("auto-replace", "Like busy, with --auto-replace.", _EMPTY, is_busy=True, settings=_AUTO_REPLACE),
        *(
            Suite(
                f"grown-{name}",
                f"Like busy, but the {name} member founded the cluster alone, and the others joined it.",
                needs=_EMPTY,
                is_busy=True,
                past=Past.GROWN,
                founder=place,
            )
            for place, name in enumerate(_POSITIONS)
        ),
        Suite(
            "restored",
            "Like busy, but the cluster was once restored with a token that its flags lack.",
            is_busy=True,
            past=Past.RESTORED,
            states=_BASIC,
        ),
        Suite(
            "promoted",
            "Like busy, but the cluster is a promoted standby.",
            is_busy=True,
            past=Past.PROMOTED,
            states=_BASIC,
        ),
        *(
            Suite(
                f"regrown-{name}",
                f"Like busy, but the {name} member was once forced, and the others joined it again.",
                needs=_EMPTY if place else frozenset(),
                is_busy=True,
                past=Past.REGROWN,
                founder=place,
                states=_BASIC,
            )
            for place, name in enumerate(_POSITIONS)
        ),
        Suite(
            "five",
            "Like busy, but two members were added. They are intact, and start together after the founders.",
            is_busy=True,
            past=Past.FIVE,
            states=_BASIC,
        ),
        Suite(
            "five-auto-replace",
            "Like five, with --auto-replace. Clients only read until all have started.",
            needs=_EMPTY,
            past=Past.FIVE,
            states=_BASIC,
            settings=_AUTO_REPLACE,
        ),
        Suite(
            "five-running",
            "Like running, but two members were added. They are intact.",
            needs=frozenset({State.INTACT}),
            keeps_intact_running=True,
            past=Past.FIVE,
            states=_states("IERO"),
        ),
        Suite("lone-quiet", "Like quiet, with a restore as a cluster of one.", LONE, states=_states("IEFRNO")),
        Suite("lone-busy", "Like busy, with such a restore.", LONE, is_busy=True, states=_states("IEFRNO")),
        Suite(
            "lone-apart",
            "Like apart-busy, with such a restore.",
            needs=LONE,
            is_busy=True,
            is_partitioned=True,
            states=_states("IENO"),
        ),
        *(
            Suite(
                f"forms-{like}",
                f"Like {like}, with each form of such a restore beside intact members.",
                needs=LONE,
                is_busy=like == "busy",
                keeps_intact_running=like == "running",
                mixes_restores=False,
                states=_LONE_FORMS,
            )
            for like in ("quiet", "busy", "running")
        ),
        *(
            Suite(
                f"joined-{name}",
                f"Like {like}, but the others joined the {_POSITIONS[place]} member, and have no --initial-cluster.",
                needs=_EMPTY,
                is_busy=like == "busy",
                past=Past.JOINED,
                founder=place,
                states=_states("ILE"),
            )
            for name, like, place in (("quiet", "quiet", 2), ("first", "busy", 0), ("third", "busy", 2))
        ),
        Suite(
            "capitals",
            "Like busy, but the first two members were added with capitals in their peer URLs.",
            is_busy=True,
            past=Past.CAPITALS,
            founder=2,
            states=_states("IFR"),
        ),
        Suite(
            "capitals-auto-replace",
            "Like running, but with those capitals and --auto-replace.",
            needs=frozenset({State.INTACT}),
            keeps_intact_running=True,
            past=Past.CAPITALS,
            founder=2,
            states=_states("IE"),
            settings=_AUTO_REPLACE,
        ),
        Suite(
            "slow-lookups",
            "Like busy, but every connection to a peer waits 3 s for a DNS lookup.",
            is_busy=True,
            lookup_seconds=3,
            states=_states("IEF"),
        ),
        Suite(
            "election",
            "Like running, but the first member that stops is the leader, and it starts again during the election.",
            needs=frozenset({State.INTACT}),
            keeps_intact_running=True,
            is_electing=True,
            states=_states("IEFR"),
        ),
        Suite(
            "shared-wal",
            "Like busy, but then a copy of each running member is forced with that member's WAL, and all restart.",
            is_busy=True,
            shares_wal=True,
            states=_states("IF"),
        ),
        *(
            Suite(f"mixed-{name}", f"Like busy, but the {name} member runs {PREVIOUS}.", is_busy=True, earlier=place)
            for place, name in enumerate(_POSITIONS)
        ),
    )
}


class Case(NamedTuple):
    suite: Suite
    states: tuple[State, ...]

    @classmethod
    def parse(cls, text):
        """Read the form that `str` returns, such as `busy/ELI`."""
        name, letters = text.split("/")
        return cls(SUITES[name], tuple(map(State, letters)))

    @property
    def all_states(self):
        """Also those of the added members."""
        return (*self.states, *[State.INTACT] * (self.suite.size - len(self.states)))

    def is_lone(self, place):
        """Whether a member's directory and flags make it a cluster of its own, although it was one of several."""
        state, suite = self.all_states[place], self.suite
        return state in LONE or (state is State.EMPTY and suite.past is Past.JOINED and place != suite.founder)

    def __str__(self):
        return f"{self.suite.name}/{''.join(one.value for one in self.states)}"


def cases_of(suite):
    order = list(State)
    for states in product(suite.states, repeat=3):
        # A second snapshot matters only beside the first, and two members on one side of a partition start together.
        is_redundant = any(_ORIGINAL[one] not in states for one in states if one in _ORIGINAL)
        is_mirrored = suite.is_partitioned and order.index(states[0]) > order.index(states[1])
        is_mixed = not suite.mixes_restores and len(RESTORED.keys() & states) > 1
        if not (is_redundant or is_mirrored or is_mixed) and (not suite.needs or suite.needs.intersection(states)):
            yield Case(suite, states)
