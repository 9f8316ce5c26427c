"""Run cluster simulations, and print a report or the commands that replay the failures."""
# ruff: noqa: T201

import argparse
import gc
import secrets
import signal
import sys
import time
import traceback
from dataclasses import replace
from datetime import UTC, datetime

import trio

from tests.simulation.run import Report, run_world
from tests.simulation.world import FOCI, World, draw_world
from trioetcd.config import LogConfig
from trioetcd.log import Logger, LogSink, make_logger
from trioetcd.raft import RaftInvariantError

_CPU_SECONDS_MAX = 30  # per seed; virtual time stands still in a busy loop


class _Stdout(LogSink):
    def msg(self, line: bytes) -> None:
        sys.stdout.write(line.decode())

    debug = info = warning = error = critical = msg


def attempt(world: World, log: Logger | None = None) -> Report | BaseException:
    signal.setitimer(signal.ITIMER_VIRTUAL, _CPU_SECONDS_MAX)
    try:
        return run_world(world, log=log)
    except Exception as error:  # noqa: BLE001 # the caller reports it
        # A crash also fails the requests in flight, so a timeout is the least likely root cause.
        return min(_causes(error), key=lambda cause: "healthy quorum" in str(cause))
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)


def _causes(error: BaseException) -> list[BaseException]:
    if isinstance(error, ExceptionGroup):
        return [cause for inner in error.exceptions for cause in _causes(inner)]
    return [
        error.__cause__ if isinstance(error, trio.TrioInternalError | RaftInvariantError) and error.__cause__ else error
    ]


def _interrupt(*_: object) -> None:
    raise AssertionError(f"busy loop: the seed used {_CPU_SECONDS_MAX} CPU-seconds")


def symptom(error: BaseException) -> str:
    return f"{type(error).__name__}: {str(error).partition(':')[0]}"


def with_faults(world: World, numbers: set[int]) -> World:
    return replace(world, schedule={number: fault for number, fault in world.schedule.items() if number in numbers})


def reduce_schedule(world: World, error: BaseException) -> World:
    """Drop each fault without which the run still fails with the same symptom."""
    for number in reversed(world.schedule):
        smaller = with_faults(world, world.schedule.keys() - {number})
        if isinstance(result := attempt(smaller), BaseException) and symptom(result) == symptom(error):
            world = smaller
    return world


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="the first seed (default: random)")
    parser.add_argument("--count", type=int, default=10**9, help="stop after this many seeds")
    parser.add_argument("--seconds", type=float, default=60, help="stop after this much CPU time (default: 60)")
    parser.add_argument("--focus", choices=FOCI, help="give one area most of the traffic and faults")
    parser.add_argument("--faults", type=int, nargs="*", help="inject only these faults of the schedule")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure")
    parser.add_argument("--no-reduce", action="store_true", help="do not reduce the schedule of a failure")
    parser.add_argument("--log", action="store_true", help="print the faults and the members' logs")
    return parser.parse_args()


def main() -> int:
    arguments, log = parse_arguments(), None
    if arguments.log:
        config = LogConfig(format="console")
        log = make_logger(config, sink=_Stdout(), now=lambda: datetime.fromtimestamp(trio.current_time(), UTC))
    signal.signal(signal.SIGVTALRM, _interrupt)
    gc.freeze()
    total, passed, failed = Report(), 0, 0
    for seed in range(arguments.seed, arguments.seed + arguments.count):
        world = draw_world(seed, arguments.focus)
        if arguments.faults is not None:
            world = with_faults(world, set(arguments.faults))
        result = attempt(world, log)
        if isinstance(result, Report):
            total.add(result)
            passed += 1
        else:
            failed += 1
            print(f"FAILED seed {seed}: {symptom(result)}", flush=True)
            traceback.print_exception(result, limit=-8, file=sys.stdout, chain=False)
            print_replay(world if arguments.no_reduce else reduce_schedule(world, result), arguments.focus)
        if time.process_time() >= arguments.seconds or (failed and not arguments.keep_going):
            break
        gc.collect()
    print(f"{passed} seeds passed and {failed} failed, starting at {arguments.seed}")
    print(f"{total.virtual_seconds:.0f} virtual seconds in {time.process_time():.0f} CPU-seconds")
    for title, counts in (("Requests", total.requests), ("Faults", total.faults), ("States reached", total.states)):
        print(f"{title}: {', '.join(f'{name} {count}' for name, count in counts.most_common())}")
    return 1 if failed else 0


def print_replay(world: World, focus: str | None) -> None:
    print(world)
    for number, fault in world.schedule.items():
        print(f"  {number:2}: {fault}")
    faults = " ".join(map(str, world.schedule))
    options = f"--seed {world.seed}" + (f" --focus {focus}" if focus else "")
    print(f'Replay: make simulate ARGS="{options} --count 1 --no-reduce --log --faults {faults}"', flush=True)


if __name__ == "__main__":
    sys.exit(main())
