"""Orders the changes from one state of users and roles to another. It performs no I/O.

Each request takes effect by itself, and a run can stop after any of them. So every state on the way obeys two rules:

    1. No user has access that it has in neither the first nor the last state. If a user's password changes, the old
       password has at most the first state's access, and the new password at most the last state's.
    2. Every user keeps the access that it has in both states, unless rule 1 leaves no way to do so.

A step either adds access or removes it. An addition waits for the removals that rule 1 requires: a role gains a
permission only after the users who must not get it have left. A removal waits for the additions that rule 2 requires.
If steps wait for each other in a cycle, as when two users swap roles and the roles swap permissions, one removal on
that cycle goes first. Rule 1 also holds across an interruption, because the next run starts from a state that obeys it.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from functools import reduce
from operator import or_
from typing import Final

from trioetcd.storage.auth.key_ranges import interval_of
from trioetcd.storage.auth.records import ROOT_ROLE
from trioetcd.tools.accounts import changes
from trioetcd.tools.accounts.changes import Change, Membership, NewPassword, Permission
from trioetcd.tools.accounts.state import Access, Accounts, Grants, Keys

type _Step = Permission | Membership | NewPassword
_EVERYTHING: Final = -1
"""The root role's rights. They include bits that no permission has, which stand for administration."""


def plan(old: Accounts, new: Accounts, passwords: Mapping[str, str], caller: str | None) -> list[Change]:
    """Return the changes in order. `passwords` has every new user, and the existing users whose password changes.

    `caller` has the root role in both states. Its password changes last, because the other requests need the old one.
    """
    updated = {name for name in passwords if name in old.users and name != caller}
    planned = [
        *map(changes.delete_user, sorted(old.users.keys() - new.users.keys())),
        *map(changes.add_role, sorted(new.roles.keys() - old.roles.keys())),
        *(changes.add_user(name, passwords[name]) for name in sorted(new.users.keys() - old.users.keys())),
    ]
    for step in _Schedule(old, new, updated).steps():
        if isinstance(step, NewPassword):
            planned.append(changes.set_password(step.user, passwords[step.user]))
        elif isinstance(step, Membership):
            planned.append(changes.change_membership(step))
        else:
            planned.append(changes.change_permission(step))
    planned += map(changes.delete_role, sorted(old.roles.keys() - new.roles.keys()))
    if caller is not None and caller in passwords:
        planned.append(changes.set_password(caller, passwords[caller]))
    return planned


def _permission_steps(role: str, old: Accounts, new: Accounts) -> Iterator[Permission]:
    """A grant replaces only the first permission that starts at its key. Otherwise it is added beside the wider one."""
    had, wanted = old.roles.get(role, {}), new.roles[role]
    shared = {keys.key for keys in wanted.keys() - had.keys()}
    for keys in sorted(had.keys() | wanted.keys()):
        before, after = had.get(keys, Access.NONE), wanted.get(keys, Access.NONE)
        if before == after:
            continue
        is_replaced = keys.key not in shared and (role, keys.key) not in old.shared_starts
        if not after or before in after or (after in before and is_replaced):
            yield Permission(role, keys, before, after)
        else:
            yield Permission(role, keys, before, Access.NONE)
            yield Permission(role, keys, Access.NONE, after)


class _Rights:
    """Represents sets of rights as integers.

    The ends of all ranges cut the keys into pieces. Each piece has a bit for reading, and a bit for writing.
    """

    def __init__(self, ranges: Iterable[Keys]) -> None:
        ends = {end for keys in ranges for end in interval_of(*keys) if end is not None}
        self._places = {end: place for place, end in enumerate([*sorted(ends), None])}
        self._readable = ((1 << 2 * len(ends)) - 1) // 3  # the lower bit of every pair

    def of(self, keys: Keys, access: Access) -> int:
        start, end = (2 * self._places[one] for one in interval_of(*keys))
        return (self._readable & ((1 << end) - (1 << start))) * access.value

    def of_all(self, grants: Grants) -> int:
        return _union(self.of(keys, access) for keys, access in grants.items())


def _union(rights: Iterable[int]) -> int:
    return reduce(or_, rights, 0)


def _first_step(found: Iterable[_Step | None]) -> _Step | None:
    return next((step for step in found if step is not None), None)


class _Schedule:
    """Follows the state from step to step. Users and roles are created before the first step, and have no rights."""

    def __init__(self, old: Accounts, new: Accounts, new_passwords: set[str]) -> None:
        self._old, self._new, self._new_passwords = old, new, new_passwords
        self._rights = _Rights(keys for state in (old, new) for grants in state.roles.values() for keys in grants)
        self._grants = {role: dict(old.roles.get(role, {})) for role in old.roles | new.roles}
        self._first, self._last = (
            defaultdict(int, {role: self._rights.of_all(grants) for role, grants in state.roles.items()})
            for state in (old, new)
        )
        self._first[ROOT_ROLE] = self._last[ROOT_ROLE] = _EVERYTHING
        self._now = self._first.copy()
        self._held = {user: set(old.users.get(user, ())) for user in new.users}
        # Dictionaries serve as ordered sets here, so that the same states always give the same plan.
        self._holders: dict[str, dict[str, None]] = defaultdict(dict)
        for user in sorted(new.users):
            for role in self._held[user]:
                self._holders[role][user] = None
        self._of_role = {role: dict.fromkeys(_permission_steps(role, old, new)) for role in sorted(new.roles)}
        steps: list[_Step] = [
            *map(NewPassword, sorted(new_passwords)),
            *(step for of_role in self._of_role.values() for step in of_role),
            *(
                Membership(user, role, is_removal=role not in roles)
                for user, roles in sorted(new.users.items())
                for role in sorted(roles ^ self._held[user])
            ),
        ]
        self._pending = dict.fromkeys(sorted(steps, key=lambda step: step.is_removal))

    def steps(self) -> Iterator[_Step]:
        """A step is examined again only when its obstacle is gone, because chains can be as long as the file."""
        queue = deque(self._pending)
        waiting: dict[_Step, list[_Step]] = defaultdict(list)
        while self._pending:
            if not queue:
                step = self._way_out()
            elif (step := queue.popleft()) not in self._pending:
                continue
            elif (obstacle := self._obstacle(step)) is not None:
                waiting[obstacle].append(step)
                continue
            yield self._take(step)
            queue.extendleft(reversed(waiting.pop(step, [])))  # first, so that an interruption is short

    def _way_out(self) -> _Step:
        """Follow the obstacles to a step that is free after all, or to a removal on a cycle. Every cycle has one."""
        seen: set[_Step] = set()
        step = next(iter(self._pending))
        while not (step in seen and step.is_removal) and (obstacle := self._obstacle(step)) is not None:
            seen.add(step)
            step = obstacle
        return step

    def _take(self, step: _Step) -> _Step:
        del self._pending[step]
        if isinstance(step, Permission):
            del self._of_role[step.role][step]
            self._now[step.role] = self._role_after(step)
            self._grants[step.role][step.keys] = step.after
        elif isinstance(step, Membership):
            self._held[step.user] ^= {step.role}
            if step.is_removal:
                del self._holders[step.role][step.user]
            else:
                self._holders[step.role][step.user] = None
        return step

    def _role_after(self, step: Permission) -> int:
        if step.is_removal:
            return self._rights.of_all(self._grants[step.role] | {step.keys: step.after})
        return self._now[step.role] | self._rights.of(step.keys, step.after)

    def _obstacle(self, step: _Step) -> _Step | None:
        """Return a pending step that should precede this one."""
        if isinstance(step, NewPassword):
            excess = ~self._had_and_wanted(step.user)[1]
            role = min((role for role in self._held[step.user] if self._now[role] & excess), default=None)
            return None if role is None else self._removal_of(step.user, role, excess)
        if isinstance(step, Membership):
            if step.is_removal:
                return self._before_losing(step.user, step.role, 0)
            return self._before_gaining(step.user, step.role, self._now[step.role])
        if step.is_removal:
            left = self._role_after(step)
            found = (self._before_losing(user, step.role, left) for user in self._holders[step.role])
            return _first_step(found)
        if (present := self._grants[step.role].get(step.keys, Access.NONE)) != step.before:
            return Permission(step.role, step.keys, present, Access.NONE)
        gained = self._rights.of(step.keys, step.after)
        found = (self._before_gaining(user, step.role, gained) for user in self._holders[step.role])
        return _first_step(found)

    def _had_and_wanted(self, user: str) -> tuple[int, int]:
        return (
            _union(self._first[role] for role in self._old.users.get(user, ())),
            _union(self._last[role] for role in self._new.users[user]),
        )

    def _before_gaining(self, user: str, role: str, gained: int) -> _Step | None:
        """Rule 1: return the step that must precede the user's gain of these rights through the role."""
        had, wanted = self._had_and_wanted(user)
        if (password := NewPassword(user)) in self._pending:
            return password if gained & ~had else None
        excess = gained & ~(wanted if user in self._new_passwords else had | wanted)
        return self._removal_of(user, role, excess) if excess else None

    def _removal_of(self, user: str, role: str, excess: int) -> _Step:
        """Return a step that keeps the role from giving the user some of these rights, which it must not end with."""
        if role not in self._new.users[user]:
            return Membership(user, role, is_removal=True)
        return next(
            step for step in self._of_role[role] if self._rights.of(step.keys, step.before & ~step.after) & excess
        )

    def _before_losing(self, user: str, role: str, left: int) -> _Step | None:
        """Rule 2: return the step that should come first if the role is to give the user only the rights in `left`."""
        had, wanted = self._had_and_wanted(user)
        others = _union(self._now[other] for other in self._held[user] if other != role)
        if not (lost := had & wanted & self._now[role] & ~(left | others)):
            return None
        source = min(one for one in self._new.users[user] if self._last[one] & lost)
        if source not in self._held[user]:
            return Membership(user, source, is_removal=False)
        return next(
            step for step in self._of_role[source] if self._rights.of(step.keys, step.after & ~step.before) & lost
        )
