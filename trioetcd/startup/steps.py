"""Every step from a configuration to a running member, in order. `serve`, `join` and `embed` all walk this table.

It has three parts, because each needs more than the one before it: only the disk, then the event loop, and then the
member's `Environment`. A simulated member has neither real files nor real names, and walks only the last part.

A step does nothing unless it applies to this start, and refuses the start by raising `StartRefused`. After the last
step, `nursery_server.py` starts the member's tasks.
"""

from typing import Final

import trio

from trioetcd.config import MemberConfig
from trioetcd.log import Logger
from trioetcd.startup import exchanging, opening, resolving
from trioetcd.startup.restore.restore_progress import Progress
from trioetcd.storage.disk.filesystem import OsFileSystem

# 1. The files. These come first, because every later step asks whether the member has data.
EXCHANGE: Final = (
    exchanging.complete_restore,  # Restore the snapshot that `trioetcd restore` has left.
    exchanging.convert_in_place,  # Convert etcd's data directory.
)

# 2. The settings that the flags leave open.
RESOLVE: Final = (
    resolving.infer_peer_urls,  # Take a founder's peer URLs from --initial-cluster.
    resolving.discover_members,  # Find the other founders through DNS or a registry.
    resolving.join_cluster,  # Be added to a running cluster as a learner, and be promoted later.
)

# 3. The data directory. An empty one stays untouched until the start is accepted, so that a refusal leaves no trace.
OPEN: Final = (
    opening.check_keys_and_ports,  # Fail early if a key is unusable, or an address is in use.
    opening.load_root_password,  # Read the password with which a new cluster creates root.
    opening.lock_directory,  # Lock and read the files, if there are any.
    opening.sync_directory,  # Make them durable, since they may have just been copied.
    opening.decide,  # Ask the peers, and choose to restart, found, join, force, replace or refuse (`rules/`).
    opening.require_root_password,  # Refuse to found a cluster whose root password is missing.
    opening.replace_former_self,  # With --auto-replace, take the place of the member whose data was lost.
    opening.recover,  # Recover the member from its files, or create them.
    opening.check_identity,  # Let the caller refuse another cluster's data, as `embed` does (`rules/embedded.py`).
    opening.check_hashes,  # Compare the data with the peers', if the flags ask for that.
)


def exchange_files(config: MemberConfig, log: Logger, *, progress: Progress) -> None:
    """Walk the first part. This blocks, for a time that grows with the data."""
    for step in EXCHANGE:
        step(config, OsFileSystem(), log, progress=progress)


async def resolve_and_run(start: resolving.Resolving, *, task_status: trio.TaskStatus[object]) -> None:
    """Walk the second part, and then call `start.run`, unless the member is stopped first."""
    try:
        for step in RESOLVE:
            await step(start)
    except resolving.Stopped:
        return
    await start.run(start.config, stop=start.stop, task_status=task_status)


async def open_member(start: opening.Opening) -> bool:
    """Walk the last part, for `run_member`. Return False if the member is stopped before it has a decision."""
    try:
        for step in OPEN:
            await step(start)
    except resolving.Stopped:
        return False
    return True
