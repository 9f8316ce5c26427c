"""Users, roles and permissions for the v2 API, stored under `/2` in the v2 store as in etcd.

    /2/enabled        "true" or "false"
    /2/users/NAME     a user and its password hash
    /2/roles/NAME     a role; the all-powerful root role is implicit

Unlike etcd, updates use compare-and-swap so that concurrent changes are not lost.
"""

from base64 import b64decode
from collections.abc import Callable
from dataclasses import replace
from hashlib import sha256
from typing import Final, NamedTuple

from trioetcd.log import Logger
from trioetcd.node.auth.passwords import Passwords
from trioetcd.node.v2.keys import V2Keys
from trioetcd.node.v2.records import EVERYTHING, GUEST, ROOT, User, V2AuthError, V2Role
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind
from trioetcd.storage.v2.request import AUTH_PATH, V2Request
from trioetcd.storage.v2.tree import Directory, File

_ENABLED: Final = AUTH_PATH + b"/enabled"
_USERS: Final = AUTH_PATH + b"/users"
_ROLES: Final = AUTH_PATH + b"/roles"

_ROOT_ROLE: Final = V2Role(name=ROOT, access=EVERYTHING)


class Credentials(NamedTuple):
    """A user name and plaintext password."""

    name: str
    password: str

    def __repr__(self) -> str:
        """Omit the password."""
        return f"Credentials({self.name!r})"


class V2Caller(NamedTuple):
    """A request's Authorization header and client certificate name. The name is used if the header is absent."""

    authorization: bytes = b""
    certificate_user: str | None = None
    on_verified: Callable[[str], None] | None = None
    """Called with the user's name once the credentials have been verified."""


def basic_credentials(authorization: bytes) -> Credentials | None:
    """Parse a Basic Authorization header. Return None if it is malformed or uses another scheme."""
    scheme, _, encoded = authorization.partition(b" ")
    if scheme.lower() != b"basic":
        return None
    try:
        name, colon, password = b64decode(encoded, validate=True).decode("utf-8", "replace").partition(":")
    except ValueError:
        return None
    return Credentials(name, password) if colon else None


def _digest(user: User, given: Credentials) -> bytes:
    return sha256(f"{user.password} {given.password}".encode()).digest()


class V2Auth:
    """The v2 auth service. Methods raise `V2AuthError` for rejected requests and `V2Error` for store failures."""

    def __init__(self, *, keys: V2Keys, passwords: Passwords, log: Logger) -> None:
        self._keys = keys
        self._passwords = passwords
        self._log = log
        self._checked: dict[str, bytes] = {}  # user -> digest of the last verified (hash, password) pair

    # -- authorization

    @property
    def is_enabled(self) -> bool:
        file = self._read(_ENABLED)
        return file is not None and file.value == b"true"

    @property
    def is_open(self) -> bool:
        """Whether a client without a login can use any key."""
        guest = self._role(GUEST)
        return not self.is_enabled or (guest is not None and not guest.access.is_empty)

    async def may_access(self, caller: V2Caller, key: bytes, *, writes: bool, recursive: bool) -> bool:
        """Return whether the caller may access `key`. Anonymous callers have the guest role."""
        if not self.is_enabled:
            return True
        path = key.decode("utf-8", "replace")
        user = await self._authenticated(caller)
        if user is None and not caller.authorization:
            guest = self._role(GUEST)
            return guest is not None and guest.allows(path, writes=writes, recursive=False)
        roles = () if user is None else map(self._role, user.roles or ())
        return any(role is not None and role.allows(path, writes=writes, recursive=recursive) for role in roles)

    async def is_root(self, caller: V2Caller) -> bool:
        """Return whether the caller may perform administrative requests."""
        if not self.is_enabled:
            return True
        user = await self._authenticated(caller)
        return user is not None and ROOT in (user.roles or ())

    async def _authenticated(self, caller: V2Caller) -> User | None:
        user = await self.verify(caller)
        if user is not None and caller.on_verified is not None:
            caller.on_verified(user.name)
        return user

    def recognize(self, caller: V2Caller) -> User | None:
        """Return the caller's user if that takes no password check."""
        if not caller.authorization:
            return self._user(caller.certificate_user) if caller.certificate_user else None
        given = basic_credentials(caller.authorization)
        if given is None or (user := self._user(given.name)) is None:
            return None
        return user if self._checked.get(user.name) == _digest(user, given) else None

    async def verify(self, caller: V2Caller) -> User | None:
        """Return the caller's user, or None if it is anonymous or its credentials are wrong."""
        if (user := self.recognize(caller)) is not None or (given := basic_credentials(caller.authorization)) is None:
            return user
        user = self._user(given.name)
        if user is None:
            await self._passwords.matches(given.password, b"")  # the response time must not reveal which users exist
            return None
        if not await self._passwords.matches(given.password, user.password.encode()):
            self._log.warning("incorrect v2 API password", user=user.name)
            return None
        self._checked[user.name] = _digest(user, given)
        return user

    # -- enabling and disabling

    async def enable(self) -> None:
        """Enable auth. Requires a root user, and creates the guest role if it is missing."""
        if self.is_enabled:
            raise V2AuthError(409, "auth: already enabled")
        await self._keys.wait_linearizable()
        if self._user(ROOT) is None:
            raise V2AuthError(409, "auth: No root user available, please create one")
        if self._role(GUEST) is None:
            await self.create_role(V2Role(name=GUEST, access=EVERYTHING))
        await self._write(_ENABLED, "true", exists=True)
        self._log.info("enabled v2 API authentication")

    async def disable(self) -> None:
        if not self.is_enabled:
            raise V2AuthError(409, "auth: already disabled")
        await self._write(_ENABLED, "false", exists=True)
        self._log.info("disabled v2 API authentication")

    # -- users

    def users(self) -> list[User]:
        """Return all users, sorted by name."""
        return [user for name in self._names(_USERS) if (user := self._user(name)) is not None]

    def user(self, name: str) -> User:
        user = self._user(name)
        if user is None:
            raise V2AuthError(404, f"auth: User {name} does not exist.")
        return user

    async def put_user(self, change: User) -> tuple[User, bool]:
        """Create or update a user. Return the user and whether it was created."""
        await self._keys.wait_linearizable()
        if self._user(change.name) is not None:
            return await self.update_user(change), False
        return await self.create_user(change), True

    async def create_user(self, user: User) -> User:
        """Create a user. The user `root` always gets the root role."""
        user = _with_root_role(user)
        if not user.password:
            raise V2AuthError(400, f"auth: Cannot create user {user.name} with an empty password")
        user = replace(user, password=(await self._passwords.hash(user.password)).decode())
        try:
            await self._write(_below(_USERS, user.name), user.json(stored=True), exists=False)
        except V2Error as error:
            if error.kind is V2ErrorKind.NODE_EXIST:
                raise V2AuthError(409, f"auth: User {user.name} already exists.") from error
            raise
        return user

    async def update_user(self, change: User) -> User:
        """Update a user's roles or password."""
        await self._keys.wait_linearizable()
        path = _below(_USERS, change.name)
        file, before = self._read(path), self._user(change.name)
        if file is None or before is None:
            raise V2AuthError(404, f"auth: User {change.name} does not exist.")
        password = before.password
        if change.password:
            password = (await self._passwords.hash(change.password)).decode()
        after = User(name=before.name, password=password, roles=before.merged_roles(change))
        if after == before:
            raise V2AuthError(400, "auth: User not updated. Use grant/revoke/password to update the user.")
        await self._write(path, after.json(stored=True), exists=True, index=file.modified)
        return after

    async def delete_user(self, name: str) -> None:
        if name == ROOT and self.is_enabled:
            raise V2AuthError(403, "auth: Cannot delete root user while auth is enabled.")
        await self._delete(_below(_USERS, name), f"auth: User {name} does not exist")

    # -- roles

    def roles(self) -> list[V2Role]:
        """Return all roles, including root, sorted by name."""
        return [role for name in sorted([ROOT, *self._names(_ROLES)]) if (role := self._role(name)) is not None]

    def role(self, name: str) -> V2Role:
        role = self._role(name)
        if role is None:
            raise V2AuthError(404, f"auth: Role {name} does not exist.")
        return role

    async def create_role(self, role: V2Role) -> None:
        _refuse_root_role(role.name)
        try:
            await self._write(_below(_ROLES, role.name), role.json(), exists=False)
        except V2Error as error:
            if error.kind is V2ErrorKind.NODE_EXIST:
                raise V2AuthError(409, f"auth: Role {role.name} already exists.") from error
            raise

    async def update_role(self, change: V2Role) -> V2Role:
        """Grant and revoke permissions."""
        _refuse_root_role(change.name)
        await self._keys.wait_linearizable()
        path = _below(_ROLES, change.name)
        file, before = self._read(path), self._role(change.name)
        if file is None or before is None:
            raise V2AuthError(404, f"auth: Role {change.name} does not exist.")
        after = V2Role(name=before.name, access=before.access.granted(change.grant).revoked(change.revoke))
        if after == before:
            raise V2AuthError(400, "auth: Role not updated. Use grant/revoke to update the role.")
        await self._write(path, after.json(), exists=True, index=file.modified)
        return after

    async def delete_role(self, name: str) -> None:
        """Delete a role without removing it from users' role lists."""
        _refuse_root_role(name)
        await self._delete(_below(_ROLES, name), f"auth: Role {name} doesn't exist.")

    # -- the store

    def _read(self, path: bytes) -> File | None:
        try:
            node = self._keys.store.find(path)
        except V2Error:
            return None
        return node if isinstance(node, File) else None

    def _names(self, path: bytes) -> list[str]:
        try:
            node = self._keys.store.find(path)
        except V2Error:
            return []
        assert isinstance(node, Directory), "auth paths are created as directories"
        return sorted(name.decode("utf-8", "replace") for name in node.children if not name.startswith(b"_"))

    def _user(self, name: str) -> User | None:
        file = self._read(_below(_USERS, name))
        return None if file is None else _with_root_role(User.parse(file.value))

    def _role(self, name: str) -> V2Role | None:
        if name == ROOT:
            return _ROOT_ROLE
        file = self._read(_below(_ROLES, name))
        return None if file is None else V2Role.parse(file.value)

    async def _write(self, path: bytes, value: str, *, exists: bool, index: int = 0) -> None:
        await self._make_directories()
        request = V2Request(method="PUT", path=path, value=value.encode(), prev_exist=exists, prev_index=index)
        try:
            await self._keys.change(request)
        except V2Error as error:
            if error.kind is V2ErrorKind.TEST_FAILED:
                raise V2AuthError(409, "auth: modified concurrently by another request; try again") from error
            raise

    async def _delete(self, path: bytes, missing: str) -> None:
        await self._make_directories()
        try:
            await self._keys.change(V2Request(method="DELETE", path=path, prev_exist=True))
        except V2Error as error:
            if error.kind is V2ErrorKind.KEY_NOT_FOUND:
                raise V2AuthError(404, missing) from error
            raise

    async def _make_directories(self) -> None:
        """Create the auth directories on first use, in the same order as etcd."""
        if self._read(_ENABLED) is not None:
            return
        first = [V2Request(method="PUT", path=path, dir=True) for path in (AUTH_PATH, _USERS, _ROLES)]
        for request in (*first, V2Request(method="PUT", path=_ENABLED, value=b"false")):
            request.prev_exist = False
            try:
                await self._keys.change(request)
            except V2Error as error:
                if error.kind is not V2ErrorKind.NODE_EXIST:
                    raise


def _below(directory: bytes, name: str) -> bytes:
    """Return the path of `name` in `directory`, preserving bytes that are not valid UTF-8."""
    return directory + b"/" + name.encode("utf-8", "surrogateescape")


def _with_root_role(user: User) -> User:
    if user.name != ROOT or ROOT in (user.roles or ()):
        return user
    return replace(user, roles=(*(user.roles or ()), ROOT))


def _refuse_root_role(name: str) -> None:
    if name == ROOT:
        raise V2AuthError(403, f"auth: Cannot modify role {name}: is root role.")
