"""Zero, a negative and a huge value for every numeric flag and argument. `number_rows.py` has the outcomes."""

import re
import time
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count

import click
import pytest

from tests.setups.clusters import Cluster, Setup, Workshop
from tests.setups.commands import all_commands, wait_backed_up
from tests.setups.launcher import Process
from tests.setups.number_rows import COMMANDS, DURATIONS, HEXADECIMALS, INTEGERS, NO, OK, WAITS, Refused
from tests.setups.ports import new_port
from trioetcd.cli.ctl.seconds import Seconds
from trioetcd.cli.ctl.settings import Duration

pytestmark = pytest.mark.process


class Things:
    """What the command lines refer to: a running cluster with keys, and a snapshot and a backup of it."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.names = (f"new-{number}" for number in count())
        for key, value in (("k", "old"), ("k", "new"), ("k2", "other")):
            cluster.admin.put(key, value)
        cluster.start("snapshot", "save", "saved.snap").succeed()
        cluster.serve(stopped := cluster.new_member("stopped"))
        stopped.process.stop().succeed()
        running = cluster.start("backup", "run", "backup")
        running.expect("saved a snapshot")
        wait_backed_up(running, cluster.folder / "backup", cluster.admin.put("p").header.revision)
        running.stop().succeed()

    def values(self, stack: ExitStack, *, needs_standby: bool) -> dict[str, object]:
        source = standby = self.cluster
        if needs_standby:
            source = stack.enter_context(self.cluster.workshop.cluster(Setup()))
            source.start("snapshot", "save", "source.snap").succeed()
            create = ["standby", "init", source.folder / "source.snap"]
            standby = stack.enter_context(self.cluster.workshop.cluster(Setup(), create=create))
        return {
            "snapshot": "saved.snap",
            "stopped": "stopped",
            "backup": "backup",
            "new": next(self.names),
            "endpoint": self.cluster.endpoints,
            "source": source.endpoints,
            "standby": standby.endpoints,
            "broken": self.cluster.broken_url,
            "listen": f"127.0.0.1:{new_port()}",
        }


@pytest.fixture(scope="module")
def things(workshop: Workshop) -> Iterator[Things]:
    with workshop.cluster(Setup()) as cluster:
        yield Things(cluster)


def parameter_of(command: str, number: str) -> tuple[click.Parameter, tuple[str, ...]]:
    """Return the parameter that the key of a row ends with, and the values to try."""
    name, _, kind = number.rsplit(maxsplit=1)[-1].partition("=")
    (found,) = (one for one in all_commands()[command].params if name in (*one.opts, one.name.upper()))
    takes_fractions = isinstance(found.type, Seconds) and not found.type.is_whole
    is_duration = kind == "AGE" or takes_fractions or isinstance(found.type, Duration)
    return found, DURATIONS if is_duration else HEXADECIMALS if kind == "HEX" else INTEGERS


def test_every_numeric_parameter_has_a_row() -> None:
    numeric = (click.types.IntParamType, click.types.FloatParamType, Duration, Seconds)
    covered = {(name, parameter_of(name, number)[0].name) for name, one in COMMANDS.items() for number in one.numbers}
    assert [
        (name, one.name)
        for name, command in all_commands().items()
        for one in command.params
        if isinstance(one.type, numeric)
        and ("get" if one.name.startswith("global_") else name, one.name) not in covered
    ] == []


@pytest.mark.parametrize(("name", "number"), [(name, number) for name in COMMANDS for number in COMMANDS[name].numbers])
def test_number(things: Things, name: str, number: str) -> None:
    command, cluster = COMMANDS[name], things.cluster
    parameter, values = parameter_of(name, number)
    *before, last = number.split()
    flag = last.partition("=")[0] if isinstance(parameter, click.Option) else ""
    for value, integer, outcome in zip(values, INTEGERS, command.numbers[number], strict=True):
        with ExitStack() as stack:
            stack.enter_context(cluster.workshop.launcher.scope())
            named = things.values(stack, needs_standby=name.startswith("standby") and outcome == OK)
            line = " ".join([command.line, *before, f"{flag}={value}" if flag else value]).format(**named)
            more = outcome.more_flags.format(**named) if isinstance(outcome, Refused) else ""
            process = cluster.start(*line.split(), *more.split())
            if isinstance(outcome, Refused):
                assert process.wait().code, str(process)
                pattern = rf"{flag or value}|not {integer}\b" if outcome == NO else outcome.pattern
                assert re.search(pattern, process.stderr), str(process)
            elif outcome == WAITS:
                time.sleep(0.3)  # a slow machine can only hide a failure
                assert (process.has_exited(), process.output) == (False, ""), str(process)
            else:
                check_works(process, command.usual if outcome == OK else outcome)
                if name.endswith(" start"):
                    assert cluster.start("put", "p", "v", f"--endpoints={named['listen']}").succeed() == "OK\n"
            assert "Traceback" not in process.output, str(process)


def check_works(process: Process, pattern: str) -> None:
    runs_until_stopped = ("lock", "backup run", "standby follow", "snapshot save", "gateway", "grpc-proxy")
    if " ".join(process.words).startswith(runs_until_stopped):
        process.until(lambda: re.search(pattern, process.output))
        assert not process.has_exited(), str(process)
    else:
        process.succeed()
        assert re.search(pattern, process.stdout), str(process)
