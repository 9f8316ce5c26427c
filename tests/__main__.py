"""Runs a long check: `python -m tests NAME [OPTIONS]`. `python -m tests NAME --help` lists its options."""
# ruff: noqa: T201

import os
import sys

RUNNERS = {
    "simulation": ("tests.simulation", "whole clusters under random faults, on virtual time"),
    "coverage": ("tests.simulation.line_coverage", "the simulation and its line coverage; needs 100 seeds"),
    "mutants": ("tests.simulation.mutants", "planted bugs that the randomized tests must find"),
    "standby": ("tests.tools.standby.simulation", "failover and failback between two simulated clusters"),
    "backup": ("tests.tools.backup.simulation", "a simulated continuous backup and its restores"),
    "starts": ("tests.starts", "every combination of directory states, flags and start orders"),
    "member-mistakes": ("tests.startup.test_random_mistakes", "an operator's mistakes with members"),
    "routine-events": ("tests.node.identity.test_routine_events", "long sequences of events that are no mistakes"),
    "stale-names": ("tests.node.identity.test_stale_names", "every pair of clusters after one stale name"),
    "standby-mistakes": ("tests.tools.standby.mistakes", "an operator's mistakes with standbys"),
    "standby-sequences": ("tests.tools.standby.sequences", "every sequence of up to three standby commands"),
    "backup-mistakes": ("tests.tools.backup.mistakes", "an operator's mistakes with backups"),
    "lost-writes": ("tests.simulation.lost_writes", "restores and forces, beside a backup and a standby"),
    "answers": ("tests.client.answers", "each request of each client operation, disturbed in every way"),
    "command-answers": ("tests.cli.answers", "the same for each command"),
    "python": ("tests.pythons", "`make test` on another version of Python"),
    "long-tests": ("tests.long_tests", "the slow tests that CI leaves out"),
    "raft": ("tests.raft.simulate", "the Raft core on its own"),
    "engine": ("tests.storage.model", "the storage stack on real LevelDB; needs a C compiler"),
    "state": ("tests.storage.state_model", "the state machine and its sliced work"),
    "wal": ("tests.storage.wal.wal_model", "the WAL and the snapshot files"),
    "members": ("tests.node.reconfig.members_model", "membership changes"),
    "accounts": ("tests.node.auth.accounts_model", "users, roles and tokens"),
    "faults": ("tests.process.fault_run", "20 minutes of faults on real members; needs user namespaces, Go and strace"),
    "power-cuts": ("tests.process.power_cuts", "real members that lose power; needs root, e2fsprogs and xfsprogs"),
    "soak": ("tests.process.soak", "real members under a varied load for 30 minutes"),
    "leases": ("tests.process.many_leases", "10,000 leases on distant real members; needs two idle cores"),
    "memory": ("tests.memory", "real members whose data would exceed their memory; needs a writable cgroup v1"),
    "kubelet": ("tests.kubelet", "the image and the manifests; needs root, cgroup v1, debootstrap, micromamba, Go"),
    "fuzz": ("tests.fuzz", "one parser; needs atheris"),
    "release": ("tests.release", "all of the above, resumable, with one summary"),
    "costs": ("tests.costs", "lists the tests that take the most time"),
}


def main(arguments: list[str]) -> int:
    if arguments and arguments[0] in RUNNERS:
        # A seed repeats a run only if the order of sets is fixed too, which must happen before Python starts.
        command = [sys.executable, "-m", RUNNERS[arguments[0]][0], *arguments[1:]]
        os.execve(sys.executable, command, {"PYTHONHASHSEED": "0"} | dict(os.environ))
    print(__doc__, "", *(f"  {name:18}{what}" for name, (_, what) in RUNNERS.items()), sep="\n")
    return 0 if arguments in ([], ["--help"], ["-h"]) else 2


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
