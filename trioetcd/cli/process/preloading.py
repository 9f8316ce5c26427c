"""Loads the modules that a member imports on first use, once it has started.

They are imported late to keep the start fast. But an upgrade may replace the package under a running member, which
would then fail to import them, or mix two releases.
"""

from importlib import import_module
from typing import Final

import trio

from trioetcd.log import Logger

_MODULES: Final = (
    "trioetcd.api.json_codec.general",
    "trioetcd.metrics.registry",
    "trioetcd.node.maintenance.snapshot_stream",
    "trioetcd.peer.websocket",
    "trioetcd.storage.mvcc.etcd_records",
)


async def preload_modules(started: trio.Event, log: Logger) -> None:
    await started.wait()
    for name in _MODULES:
        try:
            await trio.to_thread.run_sync(import_module, name)
        except (ImportError, OSError) as error:
            log.warning("failed to load a module; restart the member if its package has changed", error=str(error))
    log.debug("loaded the remaining modules")
