"""Measures the data that one simulated member holds, by following references from its tasks.

All members, their disks and their clients share one process, so its size would say nothing about any one of them.
"""

import gc
import types
from collections.abc import Iterator

import msgspec
import trio

from trioetcd.storage.engine.memory import MemoryEngine, MemoryView
from trioetcd.testing.disk import MemoryFile, MemoryFileSystem
from trioetcd.testing.engines import MemoryEngineFolder, StoredEngine, StoreReceiver
from trioetcd.testing.member import MemoryMember
from trioetcd.testing.network import MemoryHost, MemoryListener, MemoryNetwork, MemoryStream

_DISK = (MemoryEngine, MemoryView, MemoryEngineFolder, StoredEngine, StoreReceiver, MemoryFile, MemoryFileSystem)
_NETWORK = (MemoryHost, MemoryListener, MemoryNetwork, MemoryStream)
_OUTSIDE = (*_DISK, *_NETWORK, MemoryMember, trio.lowlevel.Task, type, types.ModuleType, types.CodeType, int, float)


def _tasks_below(task: trio.lowlevel.Task) -> Iterator[trio.lowlevel.Task]:
    yield task
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            yield from _tasks_below(child)


def _main_task(member: MemoryMember) -> trio.lowlevel.Task:
    tasks = _tasks_below(trio.lowlevel.current_root_task())
    return next(task for task in tasks if task.coro.cr_frame.f_locals.get("self") is member)


def _referents(one: object) -> list[object]:
    if isinstance(one, types.FunctionType):  # not its globals
        return [*(one.__closure__ or ())]
    if isinstance(one, msgspec.Struct):  # which may not take part in garbage collection
        return [getattr(one, name) for name in one.__struct_fields__]
    return gc.get_referents(one)


def held_bytes(member: MemoryMember) -> int:
    """Return the total length of the distinct byte strings that the member's tasks can reach."""
    tasks = [task for task in _tasks_below(_main_task(member)) if not task.name.startswith("trioetcd.client")]
    pending: list[object] = [member.view, *(task.coro for task in tasks)]
    seen: dict[int, object] = {}
    total = 0
    while pending:
        one = pending.pop()
        if id(one) in seen or isinstance(one, _OUTSIDE) or type(one).__module__.startswith("trioetcd.client"):
            continue
        seen[id(one)] = one
        if isinstance(one, bytes | bytearray):
            total += len(one)
        else:
            pending += _referents(one)
    return total
