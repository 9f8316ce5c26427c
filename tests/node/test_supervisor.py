"""What an exception does, by the role of its task."""

import errno
from pathlib import Path

import pytest
import trio

from tests.node.space.real_disks import Lines
from trioetcd.node.supervisor import Supervisor, TaskRole
from trioetcd.storage.disk.filesystem import DiskFailure
from trioetcd.storage.engine import EngineClosed, EngineDamage
from trioetcd.storage.unloaded import StoreUnloaded

DAMAGE = EngineDamage(Path("db"), "checksum mismatch")
NO_DESCRIPTOR = OSError(errno.EMFILE, "Too many open files")


async def supervise(role, error, *, contains_defects=True, is_started=True, bystander=trio.sleep_forever):
    """Run a task that always raises `error` for ten seconds. Return the events, the log and the member's error."""
    events, log = [], Lines()
    supervisor = Supervisor(data_dir=Path("data"), contains_defects=contains_defects, log=log.logger)

    async def fail(*, task_status):
        if is_started:
            task_status.started()
        events.append("run")
        await trio.sleep(2)
        raise error

    async def wait(name):
        try:
            await trio.sleep_forever()
        finally:
            events.append(f"{name} ended")

    async def hand_over():
        await trio.sleep(1)
        events.append("handed over")

    try:
        async with supervisor.supervising(hand_over), trio.open_nursery() as nursery:
            supervisor.start_soon(nursery, TaskRole.RAFT, wait, "Raft")
            supervisor.start_soon(nursery, TaskRole.ESSENTIAL, wait, "clients")
            supervisor.start_soon(nursery, TaskRole.ESSENTIAL, bystander)
            await supervisor.start(nursery, role, fail)
            await trio.sleep(10)
            nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        failure = group
        while isinstance(failure, ExceptionGroup):
            (failure,) = failure.exceptions
        return events, log, failure
    return events, log, None


@pytest.mark.parametrize("is_started", [True, False])
@pytest.mark.parametrize("role", TaskRole)
async def test_damage_has_one_consequence_in_every_task(autojump_clock, role, is_started):
    events, _, failure = await supervise(role, ExceptionGroup("", [DAMAGE, DAMAGE]), is_started=is_started)
    assert events == ["run", "clients ended", "handed over", "Raft ended"]
    assert failure is DAMAGE


@pytest.mark.parametrize("is_started", [True, False])
@pytest.mark.parametrize("error", [NO_DESCRIPTOR, EngineClosed(Path("db")), StoreUnloaded(), KeyError("a bug")])
async def test_an_advisory_task_is_restarted_and_its_error_is_logged_once(autojump_clock, error, is_started):
    events, log, failure = await supervise(TaskRole.ADVISORY, error, is_started=is_started)
    assert failure is None
    assert events.count("run") >= 4
    (line,) = log.having("retrying")
    assert ("Traceback" in str(line)) == isinstance(error, KeyError)


async def test_a_file_error_in_an_essential_task_is_explained(autojump_clock):
    _, _, failure = await supervise(TaskRole.ESSENTIAL, NO_DESCRIPTOR)
    assert isinstance(failure, DiskFailure)
    assert "raise the limit on open files" in str(failure)


@pytest.mark.parametrize(("role", "contains_defects"), [(TaskRole.ESSENTIAL, True), (TaskRole.ADVISORY, False)])
async def test_a_bug_propagates_unless_it_may_be_contained(autojump_clock, role, contains_defects):
    events, _, failure = await supervise(role, KeyError("a bug"), contains_defects=contains_defects)
    assert isinstance(failure, KeyError)
    assert "handed over" not in events


@pytest.mark.parametrize("error", [DAMAGE, NO_DESCRIPTOR])
async def test_a_task_that_fails_while_it_is_cancelled_does_not_prevent_the_handover(autojump_clock, error):
    """Its nursery raises the error together with `Cancelled`, in a group that is not an `Exception`."""

    async def listener():
        async with trio.open_nursery() as connections:
            connections.start_soon(trio.sleep_forever)
            try:
                await trio.sleep_forever()
            finally:
                raise error

    events, _, failure = await supervise(TaskRole.ESSENTIAL, DAMAGE, bystander=listener)
    assert events == ["run", "clients ended", "handed over", "Raft ended"]
    assert failure is DAMAGE
