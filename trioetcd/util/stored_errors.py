"""Keeps stored exceptions out of reference cycles, which a process may not collect for days (`util/gc_tuning.py`).

A raised exception refers to every frame that it passed, and to their callers. If one of those frames can reach the
exception, as in `raise self.error`, the cycle keeps all their variables alive: a request, or a whole connection. So
delete such a reference when its owner is finished. Where the owner has no such moment, store a copy and raise copies.
"""


def detached[Error: Exception](error: Error) -> Error:
    """Copy one of our own exceptions with its attributes, but without its traceback, cause and context."""
    copy = type(error).__new__(type(error))
    copy.args = error.args
    vars(copy).update(vars(error))
    return copy
