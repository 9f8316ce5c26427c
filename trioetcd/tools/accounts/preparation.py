"""Decides the wanted state of `auth apply`, and checks everything that can be checked before the first change."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.client import Client, EtcdError
from trioetcd.config.errors import ConfigError
from trioetcd.config.new_passwords import checked_password, read_password_file
from trioetcd.storage.auth.records import ROOT_ROLE, ROOT_USER
from trioetcd.tools.accounts import CERTIFICATE_ONLY
from trioetcd.tools.accounts.changes import Change, shown
from trioetcd.tools.accounts.file_format import NO_PASSWORD, PASSWORD_FILE, AccountsFile, Login
from trioetcd.tools.accounts.null_sections import require_no_loss_from_null
from trioetcd.tools.accounts.plan import plan
from trioetcd.tools.accounts.state import Accounts, read_accounts
from trioetcd.tools.errors import ToolFailed
from trioetcd.util.terminal import escape_line, quote


class Operator(NamedTuple):
    """The caller, whom the changes must not lock out. `name` is None if the login does not reveal it."""

    name: str | None
    has_password: bool
    has_token: bool


async def prepare(
    client: Client,
    file: AccountsFile,
    operator: Operator,
    *,
    prunes: bool,
    updates_passwords: bool,
    password_of: Callable[[Login], str],
    warn: Callable[[str], None],
) -> list[Change]:
    """Return the changes in the order in which they must be sent. Raises `ToolFailed` or `EtcdError`."""
    old, is_enabled = await read_accounts(client)
    new = _wanted(file, old, prunes=prunes)
    caller = operator.name
    if caller is not None and ROOT_ROLE not in old.users.get(caller, ()):
        caller = None  # authentication is off, or a proxy has replaced the certificate with its own
    if caller is None and is_enabled:
        _require_no_loss_of_root(old, new)
    for name in sorted({ROOT_USER, caller or ROOT_USER} & old.users.keys()):
        _protect(name, old, new, warn)
    if prunes:
        require_no_loss_from_null(file.document, old, new)

    passwords = _read_passwords(file, old, password_of, updates=updates_passwords)
    existing = sorted(passwords.keys() & old.users.keys())
    if is_enabled:
        for name in existing:
            if await _has_password(client, file, name, passwords[name]):
                del passwords[name]
    elif any(passwords[name] for name in existing):
        warn("authentication is off, so passwords are not tested. They have no effect on a user added without one.")
    if caller is not None and (operator.has_password or operator.has_token):
        _require_no_loss_of_password(file, passwords, [caller])
    elif is_enabled and operator.has_token:  # it names no user, so anyone with the root role may be the caller
        _require_no_loss_of_password(file, passwords, [name for name in existing if ROOT_ROLE in old.users[name]])

    return plan(old, new, passwords, caller)


def _wanted(file: AccountsFile, old: Accounts, *, prunes: bool) -> Accounts:
    roles = file.roles if prunes else old.roles | file.roles
    for user in file.users.values():
        for role, line in user.roles.items():
            if role != ROOT_ROLE and role not in roles:
                fate = "--prune would delete it" if role in old.roles else "the cluster does not have it"
                raise file.document.error(line, f"role {quote(role)} is not in the file, and {fate}; add it to `roles`")
    users = {name: frozenset(user.roles) for name, user in file.users.items()}
    return Accounts(roles, users if prunes else old.users | users)


def _require_no_loss_of_root(old: Accounts, new: Accounts) -> None:
    for name, roles in sorted(old.users.items()):
        if name != ROOT_USER and ROOT_ROLE in roles and ROOT_ROLE not in new.users.get(name, ()):
            raise ToolFailed(
                f"user {shown(name)} would lose the root role, and may be the caller, because this login does not name "
                "its user; log in with --user, or with a certificate directly at a member"
            )


def _require_no_loss_of_password(file: AccountsFile, passwords: dict[str, str], names: Sequence[str]) -> None:
    for name in names:
        if passwords.get(name) == "":
            remedy = "log in with its certificate, or as another user with --user"
            raise file.document.error(file.users[name].line, f"no-password could lock out {quote(name)}; {remedy}")


def _protect(name: str, old: Accounts, new: Accounts, warn: Callable[[str], None]) -> None:
    """Keep the user and its root role in `new`. That root is missing from a file is too usual for a warning."""
    if name not in new.users:
        new.users[name] = frozenset(role for role in old.users[name] if role == ROOT_ROLE or role in new.roles)
        if name != ROOT_USER:
            warn(f"user {shown(name)} is not deleted, because it is the caller")
    elif ROOT_ROLE in old.users[name] - new.users[name]:
        new.users[name] |= {ROOT_ROLE}
        warn(f"user {shown(name)} keeps the root role, because it is {'root' if name == ROOT_USER else 'the caller'}")


def _read_passwords(
    file: AccountsFile, old: Accounts, password_of: Callable[[Login], str], *, updates: bool
) -> dict[str, str]:
    """Read only the passwords that are needed, so that a run without new users needs no secrets."""
    passwords = {}
    for name, user in file.users.items():
        if user.login is None and name not in old.users:
            problem = f"user {quote(name)} is new, so it needs password-file, password-env or `no-password: true`"
            raise file.document.error(user.line, problem)
        if user.login is not None and (updates or name not in old.users):
            try:
                passwords[name] = password_of(user.login)
            except ConfigError as error:
                raise file.document.error(user.login.line, escape_line(str(error))) from error
    return passwords


def read_password(login: Login, folder: Path, environment: Mapping[str, str]) -> str:
    """Return an empty string for `no-password`. Raises `ConfigError`."""
    if login.field == NO_PASSWORD:
        return ""
    if "\0" in login.source:
        raise ConfigError(f"{login.field} contains a NUL character")
    if login.field == PASSWORD_FILE:
        return read_password_file(folder / login.source, f"{login.field} {folder / login.source}")
    # The name is not shown, because a template may have replaced `$NAME` with the password itself.
    origin = f"the variable that {login.field} names"
    if (password := environment.get(login.source)) is None:
        raise ConfigError(f"{origin} is not set; give only its name, without $")
    return checked_password(password, origin)


async def _has_password(client: Client, file: AccountsFile, name: str, password: str) -> bool:
    """Try to log in. Setting the same password again would end the user's sessions."""
    try:
        await client.call(m.AuthenticateRequest(name=name, password=password))
    except EtcdError as error:
        if error.message == ErrorKind.AUTH_FAILED.message:
            return False
        if CERTIFICATE_ONLY not in error.message:
            raise
        if password:  # the server would accept and ignore it
            remedy = "disable authentication and delete the user" if name == ROOT_USER else "delete the user"
            problem = f"user {quote(name)} was added without a password, so it cannot get one; first {remedy}"
            raise file.document.error(file.users[name].line, problem) from error
        return True
    return bool(password)  # an empty password that works must still be removed
