"""Runs a long check: `python -m tests NAME [OPTIONS]`. `python -m tests NAME --help` lists its options."""
# ruff: noqa: T201

import os
import sys

RUNNERS = {
    "simulation": ("tests.simulation", "whole clusters under random faults, on virtual time"),
    "mutants": ("tests.simulation.mutants", "planted bugs that the randomized tests must find"),
    "starts": ("tests.starts", "every combination of directory states, flags and start orders"),
    "standby-sequences": ("tests.tools.standby.sequences", "every sequence of up to three standby commands"),
    "raft": ("tests.raft.simulate", "the Raft core on its own"),
    "faults": ("tests.process.fault_run", "20 minutes of faults on real members; needs user namespaces, Go and strace"),
    "power-cuts": ("tests.process.power_cuts", "real members that lose power; needs root, e2fsprogs and xfsprogs"),
    "soak": ("tests.process.soak", "real members under a varied load for 30 minutes"),
    "leases": ("tests.process.many_leases", "10,000 leases on distant real members; needs two idle cores"),
    "memory": ("tests.memory", "real members whose data would exceed their memory; needs a writable cgroup"),
    "kubelet": ("tests.kubelet", "the image and the manifests; needs root, debootstrap, micromamba, Go"),
    "fuzz": ("tests.fuzz", "one parser; needs atheris"),
    "release": ("tests.release", "the tests that follow CI's, and a sample of the above"),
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
