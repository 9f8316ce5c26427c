"""Checks the estimate of the index's memory, and real members under a real memory limit."""
# ruff: noqa: T201

from __future__ import annotations

import argparse
import sys

from tests.harness.releases import RELEASES
from tests.harness.tiers import SKIPPED_EXIT_CODE, Unavailable
from tests.memory.deletion import check_deletion
from tests.memory.estimate import check_estimate
from tests.memory.limit import check_limit
from tests.memory.transfer import check_transfer
from tests.memory.warning import check_warning
from tests.memory.workloads import WORKLOADS


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests memory", description=__doc__)
    parser.add_argument(
        "check",
        nargs="?",
        choices=("estimate", "limit", "transfer", "deletion", "warning"),
        help="default: all but `deletion` and `warning`, which take minutes",
    )
    parser.add_argument("--workload", choices=WORKLOADS, default="locks", help="the writes of `limit`")
    parser.add_argument(
        "--limit-mib", type=int, default=256, help="for `limit` and `transfer`; the latter accepts 0 for none"
    )
    parser.add_argument("--release", choices=RELEASES, help="run an earlier release in `limit` and `transfer`")
    arguments = parser.parse_args()
    try:
        if arguments.check in (None, "estimate"):
            check_estimate()
        if arguments.check in (None, "limit"):
            check_limit(WORKLOADS[arguments.workload], arguments.limit_mib << 20, arguments.release)
        if arguments.check in (None, "transfer"):
            check_transfer(arguments.limit_mib << 20, arguments.release)
        if arguments.check == "deletion":
            check_deletion()
        if arguments.check == "warning":
            check_warning()
    except Unavailable as error:
        print(f"SKIPPED: {error}", file=sys.stderr)
        return SKIPPED_EXIT_CODE
    return 0


if __name__ == "__main__":
    sys.exit(main())
