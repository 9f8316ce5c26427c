"""Bugs in the identity rules, which `mutants.py` plants. Each `test` is the suite whose cases are tried first."""

from tests.simulation.planted_bugs import Bug


def _verdict(name, old, new, when, suite):
    return Bug(name, "rules/rules", f"Verdict.{old}, when={when}", f"Verdict.{new}, when={when}", suite)


BUGS = [
    _verdict("lost-directory-not-marked", "MARK", "STOP", "Fact.LOST_DIRECTORY", "existing"),
    _verdict(
        "lone-restore-not-marked",
        *("MARK", "STOP", "Fact.RESTORED_ALONE | Fact.RELATED | Fact.PEER_QUORUM | Fact.STARTING", "forms-running"),
    ),
    _verdict("eviction-not-marked", "MARK", "STOP", "Fact.STARTING | Fact.PEER_QUORUM | Fact.EVICTED", "promoted"),
    _verdict(
        "partial-restore-starts", "STOP", "CONTINUE", "Fact.STARTING | Fact.PEER_QUORUM | Fact.DELIBERATE", "running"
    ),
    _verdict("conflict-not-reported", "CONFLICT", "CONTINUE", "Fact.OWN_WRITE | Fact.PEER_OWN_WRITE", "apart-busy"),
    _verdict("rolled-back-member-serves", "MARK", "CONTINUE", "Fact.QUORUM | Fact.SAME_ORIGIN", "quiet"),
    Bug(
        "tie-stops-both-sides",
        "rules/rules",
        "when=Fact.QUORUM | Fact.OUTRANKED",
        "when=Fact.QUORUM",
        "apart-quiet",
    ),
    Bug("force-during-election", "rules/rules", "2 * len(running) > len(voters)", "False", "election"),
    Bug(
        "empty-founders-not-recognized",
        "rules/facts",
        "was_forced_out or _directory_at(member, witness) is not None",
        "was_forced_out",
        "restored",
    ),
]
