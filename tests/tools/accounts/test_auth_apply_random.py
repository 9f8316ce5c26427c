"""Takes random users and roles to random files, and checks everybody's access after every request."""

import json
from contextlib import suppress
from functools import cache
from itertools import count
from pathlib import Path
from random import Random
from unittest.mock import patch

import bcrypt
import pytest
import trio

from tests.cli.virtual_commands import open_world
from tests.tools.accounts.account_states import USERS, contents, contents_after, random_file, random_history, rights
from tests.tools.standby.rig import machine_of
from trioetcd.api import messages as m
from trioetcd.api.errors import Code
from trioetcd.cli.ctl.text_input import read_document
from trioetcd.client import Client, EtcdError, Unavailable
from trioetcd.storage.auth.changes import CHANGES
from trioetcd.storage.auth.state import AuthState
from trioetcd.storage.auth.store import NoTokenStore
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.writes import PendingWrites
from trioetcd.tools.accounts.file_format import parse_accounts
from trioetcd.tools.accounts.plan import plan
from trioetcd.tools.accounts.state import Accounts

_matches = cache(bcrypt.checkpw)


def rights_by_login(state: AuthState) -> dict[tuple[str, bytes], frozenset]:
    """Whoever knows only the old password must not gain access, so each password counts as a person."""
    return {
        (name, password): rights(state, name)
        if name in state.users and _matches(password, state.users[name].password_hash)
        else frozenset()
        for name in USERS
        for password in (b"old", b"new")
    }


class Interruption:
    """Fails one request of a command, before or after the server gets it. Records the access after each request."""

    def __init__(self, state: AuthState, number: int, *, arrives: bool) -> None:
        self.seen, self.struck, self.left = [], None, number
        self._state, self._arrives = state, arrives

    def patch(self, call=Client.call):
        async def interrupted(client, request):
            self.left -= 1
            if is_struck := self.left == -1:
                self.struck = type(request)
            if self._arrives or not is_struck:
                response = await call(client, request)
                self.seen.append(rights_by_login(self._state))
            if is_struck:
                raise Unavailable(Code.UNAVAILABLE, "the connection broke")
            return response

        return patch.object(Client, "call", interrupted)


async def reset(world, state: AuthState, history: list) -> None:
    roles, users = contents(state)
    deletions = [*(m.AuthUserDeleteRequest(name=name) for name in users), *map(m.AuthRoleDeleteRequest, roles)]
    for request in deletions + history:
        with suppress(EtcdError):  # a grant that would not narrow a duplicate
            await world.root.call(request)


@pytest.mark.parametrize("seed", range(8))
async def test_a_run_that_is_interrupted_at_any_request_is_safe_and_is_completed(autojump_clock, monkeypatch, seed):
    random, prunes, updates = Random(seed), seed & 1, seed & 2
    history, file = random_history(random), random_file(random)
    line = f"auth apply file.json {'--prune' * prunes} {'--update-passwords' if updates else ''}"
    monkeypatch.setenv("OLD", "old")
    monkeypatch.setenv("NEW", "new")
    async with open_world() as world:
        await trio.Path("file.json").write_text(json.dumps(file))
        state = machine_of(world.etcd.cluster).auth._state
        for number in count():
            await reset(world, state, history)
            first, before = rights_by_login(state), contents(state)
            interruption = Interruption(state, number, arrives=random.random() < 0.5)
            with interruption.patch():
                result = await world.run(line)
                assert result.exit_code == bool(interruption.struck), result.output
                assert ("run the command again" in result.stderr) == (interruption.struck in CHANGES)
                interruption.left = -1
                await world.succeed(line)
            assert contents(state) == contents_after(file, before, prunes=prunes)
            last = rights_by_login(state)
            for seen in interruption.seen:
                assert {login for login, has in seen.items() if not has <= first[login] | last[login]} == set()
            for name, user in file["users"].items():
                expected = user["password-env"].lower() if updates or name not in before[1] else "old"
                assert _matches(expected.encode(), state.users[name].password_hash)
            if interruption.struck is None:
                break

        revision = state.revision
        assert await world.succeed(line) == ""
        for options in ("", "-w json"):
            exported = await world.succeed(f"auth export {options}")
            assert await world.succeed("auth apply - --prune --update-passwords", exported) == ""
        assert state.revision == revision


def accounts_of(state: AuthState) -> Accounts:
    accounts = Accounts(users={name: frozenset(user.roles) for name, user in state.users.items()})
    for name, role in state.roles.items():
        accounts.add_role(name, [m.Permission(*grant) for grant in role.grants])
    return accounts


def execute(state: AuthState, request: object) -> None:
    CHANGES[type(request)](state, NoTokenStore(), request)


def random_case(random: Random, folder: Path) -> tuple[AuthState, dict, Accounts]:
    """Return a state, a file, and the state that the file describes."""
    state = AuthState(engine=(engine := MemoryEngine()), writes=PendingWrites(engine))
    for request in random_history(random):
        execute(state, request)
    (path := folder / "file.json").write_text(json.dumps(file := random_file(random)))
    parsed = parse_accounts(read_document(path))
    return state, file, Accounts(parsed.roles, {name: frozenset(user.roles) for name, user in parsed.users.items()})


@pytest.mark.parametrize("first_seed", range(0, 1000, 100))
def test_every_step_of_a_plan_is_safe(tmp_path, first_seed):
    """Without a cluster, this covers many more states. A hash is the password itself here."""
    for seed in range(first_seed, first_seed + 100):
        state, file, new = random_case(random := Random(seed), tmp_path)
        old = accounts_of(state)
        updated = {name for name in new.users if name in old.users and random.random() < 0.3}
        passwords = dict.fromkeys(new.users.keys() - old.users.keys() | updated, "new")

        first, steps, has_new = {name: rights(state, name) for name in USERS}, [], set()
        for change in plan(old, new, passwords, None):
            if isinstance(request := change.request, m.AuthUserChangePasswordRequest):
                has_new = has_new | {request.name}
            execute(state, request)
            steps.append((has_new, {name: rights(state, name) for name in USERS}))
        assert (contents(state), has_new) == (contents_after(file, ({}, {}), prunes=True), updated), seed
        for has_new, seen in steps:
            for name in USERS:
                last = rights(state, name)
                allowed = last if name in has_new else first[name] if name in updated else first[name] | last
                assert seen[name] <= allowed, seed
        assert plan(accounts_of(state), new, {}, None) == [], seed


@pytest.mark.parametrize("changed", ["permissions", "memberships"])
def test_a_change_of_one_kind_interrupts_no_access_that_both_states_give(tmp_path, changed):
    checked = 0
    for seed in range(150):
        state, _, listed = random_case(Random(seed), tmp_path)
        old = accounts_of(state)
        if changed == "permissions":
            new = Accounts(old.roles | listed.roles, old.users)
        else:
            new = Accounts(listed.roles | old.roles, listed.users)
        requests = [
            change.request for change in plan(old, new, dict.fromkeys(new.users.keys() - old.users.keys(), ""), None)
        ]
        revoked = {(one.role, one.key, one.range_end) for one in requests if hasattr(one, "range_end")}
        if any((one.name, one.perm.key, one.perm.range_end) in revoked for one in requests if hasattr(one, "perm")):
            continue  # the manual's exception: a permission is revoked and granted again
        seen = [{name: rights(state, name) for name in USERS}]
        for request in requests:
            execute(state, request)
            seen.append({name: rights(state, name) for name in USERS})
        assert all(seen[0][name] & seen[-1][name] <= now[name] for now in seen for name in USERS), seed
        checked += 1
    assert checked > 100
