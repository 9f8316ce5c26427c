"""Compare accounts and both kinds of tokens with a model, while auth is switched on and off and time passes."""

from base64 import b64encode
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random

from tests.simulation.state_checks import copy_of
from tests.storage.auth.asking import do, refused
from trioetcd.api import messages as m
from trioetcd.api.errors import ApiError
from trioetcd.config.auth import JwtTokens
from trioetcd.node.auth.authenticator import Authenticator
from trioetcd.node.auth.jwt import SignedTokens
from trioetcd.node.auth.simple import KeptTokens
from trioetcd.node.calls import CallContext
from trioetcd.storage.engine import MemoryEngine
from trioetcd.storage.internal_ops import TokenGranted
from trioetcd.storage.machine import StateMachine

NAMES = ["root", "u", "u/", "ü"]  # of both users and roles
TTL_SECONDS = 10
STEPS = 250
WEIGHTS = {"change": 5, "switch": 1, "log_in": 6, "use_token": 14, "wait": 2, "install": 0.7, "restart": 0.3}


@dataclass
class Account:
    password: bytes | None
    roles: set[str]


@dataclass
class Token:
    text: str
    user: str
    revision: int
    expires_at: float
    is_revoked: bool = False


class Model:
    def __init__(self) -> None:
        self.is_enabled, self.revision = False, 1
        self.users: dict[str, Account] = {}
        self.roles: set[str] = set()
        self.tokens: list[Token] = []

    def is_root(self, name: str) -> bool:
        return name in self.users and "root" in self.users[name].roles

    def apply(self, op: object, caller: str, password: bytes) -> bool:
        """Apply a change, and return whether it succeeds."""
        if (self.is_enabled and not self.is_root(caller)) or not self._is_valid(op):
            return False
        self.revision += 1
        match op:
            case m.AuthEnableRequest():
                self.is_enabled, self.revision = True, self.revision - 1
            case m.AuthDisableRequest():
                self.is_enabled, self.revision = False, self.revision - (not self.is_enabled)
                self.revoke(*NAMES)
            case m.AuthUserAddRequest():
                self.users[op.name] = Account(None if op.options.no_password else password, set())
            case m.AuthUserDeleteRequest():
                del self.users[op.name]
                self.revoke(op.name)
            case m.AuthUserChangePasswordRequest():
                self.users[op.name].password = self.users[op.name].password and password
                self.revoke(op.name)
            case m.AuthUserGrantRoleRequest():
                self.revision -= op.role in self.users[op.user].roles
                self.users[op.user].roles.add(op.role)
            case m.AuthUserRevokeRoleRequest():
                self.users[op.name].roles.remove(op.role)
            case m.AuthRoleAddRequest():
                self.roles.add(op.name)
            case m.AuthRoleDeleteRequest():
                self.roles.remove(op.role)
                for account in self.users.values():
                    account.roles.discard(op.role)
        return True

    def _is_valid(self, op: object) -> bool:
        """While auth is enabled, no change may lock out the root user."""
        match op:
            case m.AuthEnableRequest():
                return self.is_root("root")
            case m.AuthUserAddRequest():
                return op.name not in self.users
            case m.AuthUserDeleteRequest():
                return op.name in self.users and not (self.is_enabled and op.name == "root")
            case m.AuthUserChangePasswordRequest():
                return op.name in self.users
            case m.AuthUserGrantRoleRequest():
                return op.user in self.users and op.role in (*self.roles, "root")
            case m.AuthUserRevokeRoleRequest():
                has_role = op.name in self.users and op.role in self.users[op.name].roles
                return has_role and not (self.is_enabled and op.name == op.role == "root")
            case m.AuthRoleAddRequest():
                return op.name not in self.roles
            case m.AuthRoleDeleteRequest():
                return op.role in self.roles and not (self.is_enabled and op.role == "root")
        return True

    def revoke(self, *users: str) -> None:
        for token in self.tokens:
            token.is_revoked |= token.user in users

    def check(self, machine: StateMachine) -> None:
        auth = machine.auth
        users = {
            one.name: Account(None if one.no_password else one.password_hash, {*one.roles}) for one in auth.users()
        }
        actual = auth.enabled, auth.revision, users, {*auth.role_list().roles}
        expected = self.is_enabled, self.revision, self.users, self.roles
        assert actual == expected, f"wrong accounts: expected {expected}, got {actual}"


def run_seed(seed: int) -> Counter[str]:
    return Scenario(Random(seed)).run()


class Scenario:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.steps: Counter[str] = Counter()
        self.model = Model()
        self.now = 1_000_000
        self.is_signed = random.random() < 0.3
        self.numbers = count()
        self.machine = StateMachine.open(engine=MemoryEngine())
        self.restart()

    def run(self) -> Counter[str]:
        for name in NAMES[: self.random.randint(0, 4)]:
            add = m.AuthUserAddRequest(
                name=name, hashedPassword=b64encode(b"first").decode(), options=m.UserAddOptions()
            )
            for op in (add, m.AuthUserGrantRoleRequest(name, "root")):
                self._apply(self.machine, op, b"first")
        weights = [weight * self.random.choice([0.3, 1, 3]) for weight in WEIGHTS.values()]
        for name in self.random.choices(list(WEIGHTS), weights, k=STEPS):
            self.steps[name] += 1
            getattr(self, name)()
            self.model.check(self.machine)
        return self.steps

    def restart(self) -> None:
        self.machine = StateMachine.open(engine=copy_of(self.machine.engine))
        if self.is_signed:
            config = JwtTokens("HS256", Path("key"), None, TTL_SECONDS)
            self.tokens = SignedTokens(config, wall_seconds=lambda: self.now, read_file=lambda _: bytes(range(32)))
        else:
            index = self.machine.applied.index
            self.tokens = KeptTokens(
                secrets=self.random,
                clock=lambda: self.now,
                ttl_seconds=TTL_SECONDS,
                is_replaying=lambda: self.machine.applied.index <= index,
            )
            self.model.revoke(*NAMES)
            for token in self.model.tokens:  # as if their entries were replayed from the WAL
                self.tokens.keep(token.user, token.text)
        self.authenticator = Authenticator(
            machine=self.machine, tokens=self.tokens, wait_applied=None, wait_linearizable=None
        )

    def wait(self) -> None:
        self.now += self.random.choice([1, 1, 4, 4, TTL_SECONDS - 1, TTL_SECONDS])

    def change(self, machine: StateMachine | None = None) -> None:
        random, password = self.random, b"hash%d" % next(self.numbers)
        user, role, encoded = random.choice(NAMES), random.choice(NAMES), b64encode(password).decode()
        options = m.UserAddOptions(no_password=random.random() < 0.15)
        ops = [
            *[m.AuthUserAddRequest(name=user, hashedPassword=encoded, options=options)] * 2,
            *[m.AuthUserGrantRoleRequest(user, role), m.AuthUserGrantRoleRequest(user, "root")],
            *[m.AuthUserDeleteRequest(user), m.AuthUserChangePasswordRequest(name=user, hashedPassword=encoded)],
            *[m.AuthUserRevokeRoleRequest(user, role), m.AuthRoleAddRequest(role), m.AuthRoleDeleteRequest(role)],
        ]
        self._apply(machine or self.machine, random.choice(ops), password)

    def switch(self) -> None:
        self._apply(self.machine, self.random.choice([*[m.AuthEnableRequest()] * 4, m.AuthDisableRequest()]))

    def _apply(self, machine: StateMachine, op: object, password: bytes = b"") -> None:
        caller = self.random.choice(["root"] * 10 + [*NAMES, ""])
        error = refused(do(machine, op, caller))
        assert self.model.apply(op, caller, password) == (not error), f"wrong outcome of {op} by {caller!r}: {error}"

    def install(self) -> None:
        """Tokens must not outlive the changes that a snapshot contains."""
        leader = StateMachine.open(engine=copy_of(self.machine.engine))
        for _ in range(self.random.randint(1, 5)):
            self.change(leader)
        if self.random.random() < 0.15:
            self._apply(leader, m.AuthDisableRequest())
        self.machine.reload(copy_of(leader.engine))

    def log_in(self) -> None:
        model, name = self.model, self.random.choice(NAMES)
        response = do(self.machine, TokenGranted(name, self.tokens.choose()))
        may_log_in = model.is_enabled and name in model.users and model.users[name].password is not None
        assert may_log_in == (not refused(response)), f"wrong outcome of a login by {name}: {response}"
        if may_log_in:
            text = self.tokens.issue(response.token, name, model.revision)
            model.tokens.append(Token(text, name, model.revision, self.now + TTL_SECONDS))
            if self.is_signed:  # a member that has applied a later change, such as a revocation, may issue one too
                with suppress(ApiError):
                    newer = CallContext(token=self.tokens.issue("", name, model.revision + 1))
                    self.authenticator.check_read(self.authenticator.settle(newer), m.RangeRequest(b"key"))
                    raise AssertionError("a read was authorized by permissions that are older than its token")

    def use_token(self) -> None:
        """A JWT cannot be revoked or renewed, but gives access to keys only until any account changes."""
        if not (self.model.tokens and self.model.is_enabled):
            return
        random, token = self.random, self.random.choice(self.model.tokens[-self.random.choice([2, 8]) :])
        is_forged = random.random() < 0.1
        text = token.text[:-9] + token.text[-9:].swapcase() if is_forged else token.text
        is_valid = text == token.text and self.now < token.expires_at and (self.is_signed or not token.is_revoked)
        expected = "INVALID_AUTH_TOKEN"
        if is_valid and self.is_signed and token.revision != self.model.revision:
            expected = "AUTH_OLD_REVISION"
        elif is_valid:
            expected = "" if self.model.is_root(token.user) else "PERMISSION_DENIED"
            token.expires_at = token.expires_at if self.is_signed else self.now + TTL_SECONDS
        context, actual = CallContext(token=text, certificate_user=random.choice([None, "root"])), ""
        try:
            context = self.authenticator.settle(context) if random.random() < 0.3 else context
            random.choice([self.authenticator.check, self.authenticator.check_read])(context, m.RangeRequest(b"key"))
        except ApiError as error:
            actual = refused(error)
        assert actual == expected, f"wrong outcome of a read at {self.now}: {token}: {actual!r}, not {expected!r}"
        self.steps[f"token: {expected or 'accepted'}"] += 1
