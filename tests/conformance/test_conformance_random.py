"""Runs a few random sequences, and checks that the comparison detects real differences."""

import pytest

from tests.conformance.cases import Case, Session, case, get, put
from tests.conformance.conftest import PairKeeper
from tests.conformance.pair import observe, subject_kind
from tests.conformance.random import Generator, Watched, differs, events, shrink
from tests.conformance.wires import Wire

pytestmark = [pytest.mark.conformance, pytest.mark.wires("json")]


@pytest.mark.wires("json", "newest")
@pytest.mark.parametrize("seed", range(3))
def test_responses_to_a_random_request_sequence_match_etcd(keeper: PairKeeper, wire: Wire, seed: int) -> None:
    difference = differs(Generator(seed, wire).sequence(300), subject_kind(), wire)
    assert difference is None, f"the responses differed from etcd (seed {seed}, 300 operations)\n{difference}"


def test_two_real_etcd_servers_give_matching_responses_to_a_random_request_sequence(keeper: PairKeeper) -> None:
    """This shows that normalization covers everything that varies between runs."""
    assert differs(Generator(1000).sequence(200), "etcd") is None


def test_the_server_comparison_detects_different_revisions(keeper: PairKeeper) -> None:
    pair = keeper.pair()
    pair.difference(case("a put on only one server", put("k", "v")))
    pair.reference, reference = pair.subject, pair.reference
    pair.subject = pair.reference
    assert pair.difference(case("the same server twice", put("k", "v"))) is not None, (
        "the server comparison failed to detect that two responses had different revisions"
    )
    pair.reference, pair.parted = reference, True


def test_the_server_comparison_ignores_how_watch_events_are_batched() -> None:
    head = '{"result":{"header":{"revision":"9"},"watch_id":"7","events":['
    one, other = '{"kv":{"key":"YQ=="},"prev_kv":{"key":"YQ=="}}', '{"type":"DELETE","kv":{"key":"Yg=="}}'
    apart = f"{head}{one}]}}}}\n{head}{other},{one}]}}}}\n"
    assert events(apart) == events(f"{head}{one},{other},{one}]}}}}\n")
    assert len(events(apart)) == 3


def test_the_server_comparison_detects_different_watch_events(keeper: PairKeeper) -> None:
    """The two servers have the same keys but different histories."""
    pair = keeper.pair()
    values = iter("ab")
    for server in (pair.reference, pair.subject):
        session = Session(server)
        observe(put("w", next(values)), session)
        observe(put("w", "same"), session)
    difference = pair.difference(Case("watch", (get("w"), Watched(get("w").body, "w", back=1))))  # type: ignore[arg-type] # duck-typed step
    pair.parted = True
    assert difference is not None
    assert "events" not in difference.expected[-1]


def test_a_random_request_sequence_depends_only_on_its_seed() -> None:
    assert Generator(5).sequence(50) == Generator(5).sequence(50)
    assert Generator(5).sequence(50) != Generator(6).sequence(50)


def test_shrinking_a_failing_request_sequence_keeps_only_the_requests_that_cause_the_failure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sequence = [get(f"k{number}") for number in range(20)]
    culprits = {sequence[3].body["key"], sequence[17].body["key"]}
    monkeypatch.setattr(
        "tests.conformance.random.differs",
        lambda calls, subject, wire: culprits <= {call.body["key"] for call in calls},
    )
    assert shrink(sequence, "etcd", 10.0) == [sequence[3], sequence[17]]
