"""Patches a function wherever it was bound, as by `from time import monotonic` or `def f(timer=time.monotonic)`.

The garbage collector only finds the holders, since a walk through the modules would miss `@cached(TTLCache(...))`.
Each change is an ordinary assignment, so a reference in a sequence or in an extension type stays as it is. Patching
before the program is imported would need no search, but would affect every project that has trioetcd installed.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from types import CellType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple


class _Place(NamedTuple):
    get: Callable[[], Any]
    assign: Callable[[Any], object]


@contextmanager
def rebound(replacements: Mapping[Any, object], *, except_in: AbstractSet[str]) -> Iterator[None]:
    """Replace each key by its value during the block, except in the top-level packages `except_in`."""
    with ExitStack() as stack:
        _replace(replacements, except_in, stack)
        yield


def rebind_globals(replacements: Mapping[Any, object]) -> None:
    """Replace each key by its value for good. Only modules are searched, which takes a few milliseconds."""
    by_id = {id(old): new for old, new in replacements.items()}
    for module in [one for one in [*sys.modules.values()] if issubclass(type(one), ModuleType)]:
        namespace = object.__getattribute__(module, "__dict__")  # `vars` would load a lazy module
        if not by_id.keys().isdisjoint(map(id, [*namespace.values()])):
            namespace.update({name: by_id[id(old)] for name, old in [*namespace.items()] if id(old) in by_id})


def _replace(replacements: Mapping[Any, object], except_in: AbstractSet[str], stack: ExitStack) -> None:
    by_id = {id(old): new for old, new in replacements.items()}
    for holder in _holders(*replacements):
        if _package_of(holder) not in except_in:
            for place in _places(holder, by_id.keys()):
                new = _replaced(old := place.get(), by_id)
                with suppress(AttributeError, TypeError):  # read-only
                    stack.callback(_restore, place, old, new)
                    place.assign(new)


def _holders(*functions: object) -> list[Any]:
    """Each search scans the whole heap, and takes longer with more targets."""
    gc.unfreeze()  # frozen objects are not searched, and freezing again would keep this test's garbage for good
    holders = [one for one in gc.get_referrers(*functions) if one is not functions]
    if wrappers := [one for one in holders if type(one) is staticmethod]:
        holders += gc.get_referrers(*wrappers)
    inner = [one for one in holders if type(one) is tuple or _may_belong_to_class(one)]
    return [one for one in holders if not _may_belong_to_class(one)] + (gc.get_referrers(*inner) if inner else [])


def _may_belong_to_class(holder: object) -> bool:
    """A class must be changed through `setattr`, because Python caches its attributes."""
    return type(holder) is dict and "__module__" in holder and "__doc__" in holder


def _package_of(holder: Any) -> str:
    if type(holder) is dict:
        module = holder.get("__name__") if "__spec__" in holder else ""
    else:
        module = getattr(holder if issubclass(type(holder), type | FunctionType) else type(holder), "__module__", "")
    return str(module).partition(".")[0]


def _places(holder: Any, wanted: AbstractSet[int]) -> Iterator[_Place]:
    """Bypass `__getattr__` and `__setattr__`, which a proxy or a frozen class overrides."""

    def items(namespace: Any, assign: Callable[[Any, Any], object]) -> list[_Place]:
        names = [name for name, value in list(namespace.items()) if id(_unwrapped(value)) in wanted]
        return [_Place(partial(namespace.get, name), partial(assign, name)) for name in names]

    def slot(descriptor: Any) -> _Place:
        return _Place(partial(descriptor.__get__, holder), partial(descriptor.__set__, holder))

    kind = type(holder)
    if kind is dict:
        yield from items(holder, holder.__setitem__)
    elif issubclass(kind, type):
        yield from items(vars(holder), partial(type.__setattr__, holder))
    elif kind is FunctionType:
        if any(id(one) in wanted for one in holder.__defaults__ or ()):
            yield slot(vars(kind)["__defaults__"])
    elif kind is not staticmethod:
        with suppress(AttributeError):  # it has none
            namespace = object.__getattribute__(holder, "__dict__")
            yield from items(namespace, namespace.__setitem__)
        slots = [one for base in kind.__mro__ for one in vars(base).values() if type(one) is MemberDescriptorType]
        for descriptor in [vars(kind)["cell_contents"]] if kind is CellType else slots:
            with suppress(AttributeError, ValueError):  # empty
                if id(descriptor.__get__(holder)) in wanted:
                    yield slot(descriptor)


def _unwrapped(value: Any) -> object:
    return value.__func__ if type(value) is staticmethod else value


def _replaced(old: Any, by_id: Mapping[int, Any]) -> object:
    if type(old) is tuple:
        return tuple(by_id.get(id(one), one) for one in old)
    return staticmethod(by_id[id(old.__func__)]) if type(old) is staticmethod else by_id.get(id(old), old)


def _restore(place: _Place, old: object, new: object) -> None:
    with suppress(AttributeError, ValueError):  # deleted meanwhile
        if place.get() is new:
            place.assign(old)
