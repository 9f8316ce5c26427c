"""Checks the estimate of the index's memory, and real members under a real memory limit."""
# ruff: noqa: T201

import argparse
import secrets
import sys

from tests.harness.releases import RELEASES
from tests.harness.tiers import SKIPPED_EXIT_CODE, Unavailable
from tests.memory.deletion import check_deletion
from tests.memory.estimate import check_estimate
from tests.memory.full import INPUTS, check_capacity, check_full
from tests.memory.limit import check_limit
from tests.memory.mix import check_mix
from tests.memory.refusals import CASES, check_refusals
from tests.memory.repair import check_growth, check_repair
from tests.memory.transfer import check_transfer
from tests.memory.unattended import check_unattended
from tests.memory.workloads import WORKLOADS


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests memory", description=__doc__)
    parser.add_argument(
        "check",
        nargs="?",
        choices=(
            "estimate",
            "limit",
            "transfer",
            "deletion",
            "capacity",
            "full",
            "refusals",
            "mix",
            "unattended",
            "repair",
            "repair-growth",
        ),
        help="default: the first four, because the others take minutes",
    )
    parser.add_argument("--workload", choices=WORKLOADS, default="locks", help="the writes of `limit`")
    parser.add_argument(
        "--limit-mib", type=int, default=256, help="each limited member's memory; `transfer` accepts 0 for no limit"
    )
    parser.add_argument(
        "--release", choices=RELEASES, help="run an earlier release in `limit`, `transfer` and `repair`"
    )
    parser.add_argument("--inputs", nargs="+", choices=INPUTS, default=[*INPUTS], help="for `full` (default: all)")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=[*CASES], help="for `refusals` (default: all)")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**9), help="for `mix` (default: random)")
    parser.add_argument("--seconds", type=float, help="the duration of `mix` (600) or `unattended` (1800)")
    parser.add_argument("--flag", action="append", default=[], help="a member's flag, for `capacity` and `full`")
    parser.add_argument("--percents", nargs="+", type=int, default=[55, 85], help="of the quota, for `repair`")
    arguments = parser.parse_args()
    try:
        if arguments.check in (None, "estimate"):
            check_estimate()
        if arguments.check in (None, "limit"):
            check_limit(WORKLOADS[arguments.workload], arguments.limit_mib << 20, arguments.release)
        if arguments.check in (None, "transfer"):
            check_transfer(arguments.limit_mib << 20, arguments.release)
        if arguments.check in (None, "deletion"):
            check_deletion()
        if arguments.check == "capacity":
            check_capacity(arguments.limit_mib << 20, arguments.flag)
        if arguments.check == "full":
            check_full(arguments.limit_mib << 20, arguments.inputs, arguments.flag)
        if arguments.check == "refusals":
            check_refusals(arguments.cases)
        if arguments.check == "mix":
            check_mix(arguments.limit_mib << 20, arguments.seed, arguments.seconds or 600)
        if arguments.check == "unattended":
            check_unattended(arguments.limit_mib << 20, arguments.seconds or 1800)
        if arguments.check == "repair":
            check_repair(arguments.percents, arguments.release)
        if arguments.check == "repair-growth":
            check_growth()
    except Unavailable as error:
        print(f"SKIPPED: {error}", file=sys.stderr)
        return SKIPPED_EXIT_CODE
    return 0


if __name__ == "__main__":
    sys.exit(main())
