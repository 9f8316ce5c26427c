"""The Downgrade RPC, with etcd 3.5 semantics.

Enabling a downgrade only records a replicated, persistent target version. The cluster version itself never decreases
(see `node/background/versions.py`), so members with a lower version still cannot join.
"""

import re
from typing import Final

from trioetcd.api.errors import ApiError, ErrorKind
from trioetcd.node.consensus.proposals import Proposals
from trioetcd.node.consensus.reads import LinearizableReads
from trioetcd.storage.internal_ops import DowngradeSet
from trioetcd.storage.machine import StateMachine
from trioetcd.storage.requests import RaftRequest

# The go-semver syntax. Pre-release and build suffixes are optional and ignored.
_NUMBER: Final = "([0-9]{1,100})"  # `int` refuses thousands of digits
_VERSION: Final = re.compile(rf"{_NUMBER}\.{_NUMBER}\.{_NUMBER}(?:-[0-9A-Za-z.-]*)?(?:\+[0-9A-Za-z.-]*)?", re.ASCII)
_NUMBER_MAX: Final = 2**63 - 1

type Minor = tuple[int, int]


class Downgrades:
    """Validates, enables and cancels downgrades, using linearizable reads."""

    def __init__(self, *, machine: StateMachine, reads: LinearizableReads, proposals: Proposals) -> None:
        self._machine = machine
        self._reads = reads
        self._proposals = proposals

    async def validate(self, version: str) -> str:
        """Check that the cluster can be downgraded to `version`, and return the cluster version.

        Possible errors, in order of precedence, are WRONG_DOWNGRADE_VERSION_FORMAT, CLUSTER_VERSION_UNAVAILABLE,
        INVALID_DOWNGRADE_TARGET_VERSION and DOWNGRADE_IN_PROCESS.
        """
        target = parse_minor(version)
        await self._reads.wait_linearizable()
        major, minor = parse_minor(self._cluster_version())
        if target != (major, minor - 1):
            raise ApiError.of(ErrorKind.INVALID_DOWNGRADE_TARGET_VERSION)
        if self._machine.downgrade.target is not None:
            raise ApiError.of(ErrorKind.DOWNGRADE_IN_PROCESS)
        return f"{major}.{minor}"

    async def enable(self, version: str) -> str:
        """Validate and start a downgrade, and return the cluster version."""
        cluster_version = await self.validate(version)
        major, minor = parse_minor(version)
        await self._proposals.submit(RaftRequest(DowngradeSet(target=f"{major}.{minor}.0")))
        return cluster_version

    async def cancel(self) -> str:
        """Cancel any downgrade and return the cluster version. As in etcd 3.6, this succeeds if none is active."""
        await self._reads.wait_linearizable()
        if self._machine.downgrade.target is not None:
            await self._proposals.submit(RaftRequest(DowngradeSet()))
        major, minor = parse_minor(self._cluster_version())
        return f"{major}.{minor}"

    async def is_enabled(self) -> bool:
        """Return whether a downgrade is in progress."""
        await self._reads.wait_linearizable()
        return self._machine.downgrade.target is not None

    def _cluster_version(self) -> str:
        version = self._machine.members.cluster_version
        if version is None:
            raise ApiError.of(ErrorKind.CLUSTER_VERSION_UNAVAILABLE)
        return version


def parse_minor(version: str) -> Minor:
    """Parse the major and minor numbers of a version. The patch number is optional."""
    for text in (version, f"{version}.0"):
        found = _VERSION.fullmatch(text)
        if found is not None and all(int(number) <= _NUMBER_MAX for number in found.groups()):
            return int(found[1]), int(found[2])
    raise ApiError.of(ErrorKind.WRONG_DOWNGRADE_VERSION_FORMAT)
