"""The scenarios of the lesson. Each asserts the outcome that the page's text relies on."""

from tests.raft.lesson.story import SERVER, Story
from tests.raft.traces.group import ELECTION_TICK
from trioetcd.raft import ConfChange, ConfChangeType, MessageType

VOTES = (MessageType.VOTE, MessageType.VOTE_RESP)
PRE_VOTES = (MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP)
APPENDS = (MessageType.APP, MessageType.APP_RESP)
HEARTBEATS = (MessageType.HEARTBEAT, MessageType.HEARTBEAT_RESP)


def _led_by_1(size: int = 3) -> Story:
    story = Story(size)
    story.elect(1)
    story.settle()
    story.heartbeat(1)
    return story


def _applied(story: Story, member: int) -> bytes:
    return story.member(member).storage.snapshot().data


def _term(story: Story, member: int) -> int:
    return story.member(member).node.term


def election() -> Story:
    story = Story()
    story.mentions_logs = False
    with story.scene("A new cluster has no leader. Members 1 and 3 time out at the same moment.", *VOTES):
        story.time_out(1, 3)
        story.settle()
    assert [story.is_leader(member) for member in (1, 2, 3)] == [True, False, False]
    return story


def disruption() -> Story:
    story = _led_by_1()
    story.mentions_logs = False
    with story.scene("Member 3 is cut off and times out.", *PRE_VOTES, *VOTES):
        story.isolate(3)
        story.time_out(3)
        story.settle()
    with story.scene("It reconnects, and the leader's next heartbeat finds it still in term 1.", *HEARTBEATS):
        story.isolate()
        story.heartbeat(1)
    assert story.is_leader(1)
    with story.scene("Now the leader is cut off, for as long as two checks take.", *VOTES):
        story.isolate(1)
        for _ in range(2 * ELECTION_TICK):
            story.member(1).node.tick()
        story.settle()
    assert not story.is_leader(1)
    assert _term(story, 3) == 1
    return story


def replication() -> Story:
    story = _led_by_1()
    with story.scene("Member 3 is cut off. A client sends the write x to the leader.", *APPENDS):
        story.isolate(3)
        story.write(1, b"x")
    story.show_logs()
    with story.scene("The next write, y, also tells member 2 that x is committed.", *APPENDS):
        story.write(1, b"y")
    story.show_logs()
    assert [_applied(story, member) for member in (1, 2, 3)] == [b"xy", b"x", b""]
    return story


def durability() -> Story:
    story = _led_by_1()
    shown = (*APPENDS, MessageType.STORAGE_APPEND)
    with story.scene(
        "All disks are slow. A client writes x. All three have it in memory, but nobody responds.", *shown
    ):
        story.stall_disks(1, 2, 3)
        story.write(1, b"x")
    with story.scene("Member 2's disk finishes. One saved copy is not a majority.", *shown):
        story.resume_disk(2)
    assert _applied(story, 1) == b""
    with story.scene("The leader's own disk finishes.", *shown):
        story.resume_disk(1)
    assert _applied(story, 1) == b"x"
    story.crash(1, 2, 3)
    story.restart(2, 3)
    story.show_logs("The client is told that x succeeded. Then all three lose power, and only 2 and 3 restart.")
    assert [story.member(member).node.last_index for member in (2, 3)] == [2, 1]
    return story


def stale_candidate() -> Story:
    story = durability().continued()
    with story.scene("Member 3, which lost x in the power cut, times out first.", *PRE_VOTES, *VOTES):
        story.time_out(3)
        story.settle()
    with story.scene("Member 2 times out, and passes the pre-vote.", *VOTES):
        story.elect(2)
    story.settle()
    story.heartbeat(2)
    story.show_logs("One heartbeat later:")
    assert _applied(story, 3) == b"x"
    return story


def repair() -> Story:
    story = _led_by_1()
    story.isolate(1)
    story.write(1, b"x", b"y")
    story.elect(2)
    story.write(2, b"z")
    story.crash(2)
    story.restart(2)
    story.elect(3)
    story.settle()
    story.heartbeat(3)
    story.show_logs("Member 1 accepted x and y while cut off, and then froze. The others have held two elections.")
    with story.scene("Member 1 resumes, reconnects, and responds to a heartbeat of term 3.", *APPENDS):
        story.isolate()
        story.heartbeat(3)
    story.show_logs()
    assert _applied(story, 1) == b"z"
    return story


def old_entry() -> Story:
    """Figure 8 of the Raft paper, with three members."""
    story = _led_by_1()
    story.isolate(1)
    story.write(1, b"x" * SERVER["max_size_per_msg"])
    story.crash(1)
    story.isolate()
    story.elect(3)
    story.crash(3)
    story.restart(1)
    story.elect(1)
    story.show_logs(
        "Member 1 led term 1, and appended x. Member 3 then won term 2 with member 2's vote, and appended its\n"
        "empty entry. Each crashed before its entry reached anyone. Member 1 has restarted and won term 3,\n"
        "also with member 2's vote."
    )
    with story.scene("It repairs member 2's log. Entry x fills a message, so t3:- must wait for the next.", *APPENDS):
        story.settle(until=lambda: story.member(1).node.status().progress[2].match == 2)
    story.show_logs("Entry x is now on a majority, but the leader does not commit it.")
    assert _applied(story, 1) == b""
    return story


def old_entry_lost() -> Story:
    story = old_entry().continued()
    with story.scene("First ending: member 1 crashes now. Member 3 restarts, learns of term 3, and campaigns.", *VOTES):
        story.crash(1)
        story.restart(3)
        story.elect(3)
    story.settle()
    story.heartbeat(3)
    story.show_logs("Member 3 repairs member 2's log, which erases x.")
    assert story.member(2).storage.term(2) == 2
    return story


def old_entry_committed() -> Story:
    story = old_entry().continued()
    with story.scene("Second ending: member 1 stays up for one more round trip.", *APPENDS):
        story.settle()
    assert _applied(story, 1).startswith(b"x")
    story.crash(1)
    story.restart(3)
    story.time_out(3)  # its first attempt only teaches it the current term
    story.settle()
    with story.scene("Then it crashes. Member 3 restarts, learns of term 3, and campaigns.", *PRE_VOTES, *VOTES):
        story.time_out(3)
        story.settle()
    story.show_logs()
    assert not story.is_leader(3)
    return story


def reads() -> Story:
    story = _led_by_1()
    story.isolate(1)
    story.elect(2)
    story.write(2, b"x")
    story.heartbeat(2)
    story.show_logs("Member 1 froze while cut off, and has just resumed. Member 2 has replaced it and committed x.")
    for member, read, caption in (
        (1, b"r1", "A client reads from member 1. No confirmation arrives, so the stale state is never served."),
        (2, b"r2", "Another client reads from member 2."),
    ):
        with story.scene(caption, *HEARTBEATS):
            story.member(member).node.read_index(read)
            story.settle()
    assert "may serve read r1" not in story.text()
    assert "may serve read r2" in story.text()
    return story


def snapshot() -> Story:
    story = _led_by_1()
    story.crash(3)
    story.write(1, b"x", b"y")
    story.heartbeat(1)
    story.member(1).storage.compact(3)
    story.show_logs("While member 3 was down, the leader committed x and y, and replaced its log with a snapshot.")
    with story.scene("Member 3 restarts and responds to a heartbeat.", *APPENDS, MessageType.SNAP):
        story.restart(3)
        story.heartbeat(1)
    story.show_logs()
    assert story.member(3).storage.first_index() == 4
    return story


def membership() -> Story:
    story = _led_by_1(size=5)
    leader = story.member(1).node
    with story.scene("The voters are 1, 2 and 3. The leader is asked to add 4 and 5 at the same time.", *APPENDS):
        leader.propose_conf_change(ConfChange(ConfChangeType.ADD_NODE, 4))
        leader.propose_conf_change(ConfChange(ConfChangeType.ADD_NODE, 5))
        story.settle(until=lambda: 4 in leader.status().config.voters)
    story.settle()
    story.heartbeat(1)
    assert leader.status().config.voters == {1, 2, 3, 4}
    story.show_logs("The second request became an empty entry, and must be repeated. Member 4 has caught up.")
    return story


RUNS = {
    run.__name__: run
    for run in (
        election,
        disruption,
        replication,
        durability,
        stale_candidate,
        repair,
        old_entry,
        old_entry_lost,
        old_entry_committed,
        reads,
        snapshot,
        membership,
    )
}
