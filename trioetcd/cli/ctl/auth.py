"""The `auth`, `user` and `role` commands."""

import os
from pathlib import Path

import click
import trio

from trioetcd.api import messages as m
from trioetcd.api.errors import ErrorKind
from trioetcd.cli.ctl.command import Invocation, connected, open_client, printing, unbounded
from trioetcd.cli.ctl.exits import Refusal, bad_arguments
from trioetcd.cli.ctl.keys import key_range
from trioetcd.cli.ctl.settings import CtlGroup, prompt_password
from trioetcd.cli.ctl.stdin import read_password
from trioetcd.cli.file_argument import FileArgument
from trioetcd.client import FROM_KEY, EtcdError
from trioetcd.tools.accounts import CERTIFICATE_ONLY
from trioetcd.util.terminal import escape_text

_NO_ROOT_ROLE = "etcdserver: root user does not have root role"


@click.group(cls=CtlGroup)
def auth() -> None:
    """Manage authentication, or keep users and roles in a file."""


@auth.command(needs="auth enable command does not accept any arguments")
@connected
async def enable(call: Invocation) -> None:
    """Enable authentication. The root user must exist, and is granted the root role if necessary.

    Warns about each port and API that stays open without a login.
    """
    from trioetcd.cli.ctl.unprotected import find_unprotected  # noqa: PLC0415 # keeps the other commands fast

    warnings = await find_unprotected(call)
    try:
        await call.client.call(m.AuthEnableRequest())
    except EtcdError as error:
        if error.message != _NO_ROOT_ROLE:
            raise
        if "root" not in (await call.client.call(m.AuthRoleListRequest())).roles:
            await call.client.call(m.AuthRoleAddRequest(name="root"))
        await call.client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
        await call.client.call(m.AuthEnableRequest())
    click.echo("Authentication Enabled")
    for warning in warnings:
        click.echo(escape_text(f"Warning: {warning}"), err=True)


@auth.command(needs="auth disable command does not accept any arguments")
@connected
async def disable(call: Invocation) -> None:
    """Disable authentication. All clients then have full access."""
    await call.client.call(m.AuthDisableRequest())
    click.echo("Authentication Disabled")


@auth.command(needs="auth status command does not accept any arguments")
@connected
async def status(call: Invocation) -> None:
    """Show whether authentication is enabled."""
    call.display.show(await call.client.call(m.AuthStatusRequest()))


@auth.command("apply", needs="auth apply command requires a file as its argument")
@click.argument("file", type=FileArgument(exists=True, dir_okay=False, allow_dash=True))
@click.option("--dry-run", is_flag=True, help="Only print the changes.")
@click.option("--prune", is_flag=True, help="Delete the users and roles that FILE does not list.")
@click.option("--update-passwords", is_flag=True, help="Also set the passwords of existing users.")
@unbounded
async def apply_file(call: Invocation, file: Path, *, dry_run: bool, prune: bool, update_passwords: bool) -> None:
    """Make users and roles match a YAML or JSON file.

    \b
        roles:
          app:
            - {prefix: app/, access: readwrite}
            - {key: flags, access: read}
        users:
          web: {roles: [app], password-file: web.secret}
          batch: {roles: [app], password-env: BATCH_PASSWORD}
          worker: {roles: [app], no-password: true}

    Each listed role gets exactly the listed permissions, and each listed user exactly the listed roles. The command
    needs the root role, and also works against etcd. Run only one at a time.

    access is read, write or readwrite. The keys are given by key, prefix, key with range-end (which is excluded), or
    from-key. For binary keys, add -base64 to the field's name. The role root needs no entry under roles.

    A new user needs password-file, which is relative to FILE, password-env, or no-password, for a user who logs in with
    a certificate. Without --update-passwords, later runs do not read them. `auth export` cannot print these fields, so
    add them before you apply an export to another cluster.

    FILE is validated before the first change, and each change is printed. If a run is interrupted, the next one
    completes it. The root user is never deleted, root and the caller keep the root role, and authentication stays on
    or off.

    A template whose loop prints nothing leaves a name without a value, such as `users:`. With --prune, that is refused
    if it would delete or revoke anything. To remove everything there, write {} or [].

    If the login does not name the caller, as with a simple token, the command refuses to take the root role from
    anyone. With such a token, it also refuses to remove the password of a user who has that role.

    --update-passwords tries each password by logging in, and sets those that fail. While authentication is off, it sets
    them all. It also removes the password of a user with `no-password: true`, at every run, because the API cannot
    confirm that it is gone. To remove your own password, log in with your certificate.

    At no point does a user have access that neither the old state nor FILE gives, and a password that is being replaced
    gains no access. Access that both give continues, except briefly in three cases: changes wait for each other, as
    when two users swap roles while those roles swap permissions; a user's password changes in the same run as its
    access; or a permission is narrowed while another one of that role starts at the same key, so that it must be
    revoked and granted again.
    """  # noqa: D301 # click's marker for preformatted text
    from trioetcd.cli.ctl.auth_apply import apply  # noqa: PLC0415 # keeps the other commands fast

    await apply(call, file, is_dry_run=dry_run, prunes=prune, updates_passwords=update_passwords)


@auth.command("export", needs="auth export command does not accept any arguments")
@printing
async def export_file(call: Invocation) -> None:
    """Print users and roles in the format of `auth apply`.

    Passwords are not included. The output is YAML, or JSON with --write-out json.
    """
    from trioetcd.tools.accounts.file_format import format_accounts  # noqa: PLC0415 # as above
    from trioetcd.tools.accounts.state import read_accounts  # noqa: PLC0415

    accounts, _ = await read_accounts(call.client)
    click.echo(format_accounts(accounts, as_json=call.settings.write_out == "json").encode(), nl=False)


@click.group(cls=CtlGroup)
def user() -> None:
    """Manage users."""


def _prompt_password(call: Invocation, name: str, *, interactive: bool) -> str:
    with call.outside_timeout():
        if not interactive:
            return read_password() or ""
        if not (first := prompt_password(f"Password of {name}")):
            raise bad_arguments("empty password")
        if first != prompt_password(f"Type password of {name} again for confirmation"):
            raise bad_arguments("given passwords are different")
        return first


_interactive = click.option(
    "--interactive", type=bool, default=True, help="Prompt for the password; if false, read it from stdin."
)


@user.command("add", needs="user add command requires user name as its argument")
@click.argument("name")
@_interactive
@click.option("--new-user-password", default="", help="Password of the new user.")
@click.option("--no-password", is_flag=True, help="Allow only client certificate authentication.")
@connected
async def add_user(
    call: Invocation, name: str, new_user_password: str, *, interactive: bool, no_password: bool
) -> None:
    """Add a user, given as NAME or NAME:PASSWORD."""
    password = new_user_password
    if not no_password and not password:
        name, colon, inline = name.partition(":")
        if not name:
            raise bad_arguments("empty user name is not allowed")
        password = inline if colon else _prompt_password(call, name, interactive=interactive)
    request = m.AuthUserAddRequest(
        name=name, password="" if no_password else password, options=m.UserAddOptions(no_password=no_password)
    )
    call.display.show(await call.client.call(request), user=name)


@user.command("delete", needs="user delete command requires user name as its argument")
@click.argument("name")
@connected
async def delete_user(call: Invocation, name: str) -> None:
    """Delete the user NAME."""
    call.display.show(await call.client.call(m.AuthUserDeleteRequest(name=name)), user=name)


@user.command("get", needs="user get command requires user name as its argument")
@click.argument("name")
@click.option("--detail", is_flag=True, help="Also show each role's permissions.")
@connected
async def get_user(call: Invocation, name: str, *, detail: bool) -> None:
    """Show the roles of the user NAME."""
    found = await call.client.call(m.AuthUserGetRequest(name=name))
    if not detail:
        call.display.show(found, user=name)
        return
    click.echo(f"User: {name}")
    for one in found.roles:
        click.echo()
        try:
            permissions = await call.client.call(m.AuthRoleGetRequest(role=one))
        except EtcdError as error:
            if (one, error.message) != ("root", ErrorKind.ROLE_NOT_FOUND.message):  # it works without being added
                raise
            everything = m.Permission(m.PermissionType.READWRITE, b"", FROM_KEY)
            permissions = m.AuthRoleGetResponse(header=found.header, perm=[everything])
        call.display.show(permissions, role=one)


@user.command("list", needs="user list command requires no arguments")
@connected
async def list_users(call: Invocation) -> None:
    """List all users."""
    call.display.show(await call.client.call(m.AuthUserListRequest()))


@user.command(needs="user passwd command requires user name as its argument")
@click.argument("name")
@_interactive
@connected
async def passwd(call: Invocation, name: str, *, interactive: bool) -> None:
    """Change the password of the user NAME. A user that was added with --no-password cannot be given one."""
    password = _prompt_password(call, name, interactive=interactive)
    if not password:  # the RPC would store an empty hash, which no password matches
        raise bad_arguments("empty password")
    changed = await call.client.call(m.AuthUserChangePasswordRequest(name=name, password=password))
    call.lift_timeout()
    await _require_password_user(call, name, password)
    call.display.show(changed)


async def _require_password_user(call: Invocation, name: str, password: str) -> None:
    """The API accepts and ignores a password for a user that has none. Only an attempt to log in reveals that."""
    anonymous = call.settings.without_login()  # the change may have revoked the caller's token
    problem = "no response"
    with trio.move_on_after(anonymous.short_command_seconds):
        try:
            async with open_client(anonymous, anonymous.endpoints) as client:
                await client.call(m.AuthenticateRequest(name=name, password=password))
        except EtcdError as error:
            problem = error.message
        else:
            return
    if CERTIFICATE_ONLY in problem:
        raise Refusal(
            f"user {name} was added with --no-password, so the password has no effect; delete the user, and add it "
            "again with a password and its roles"
        )
    click.echo(
        escape_text(f"Warning: the password was not tested ({problem}). It has no effect on a --no-password user."),
        err=True,
    )


@user.command("grant-role", needs="user grant command requires user name and role name as its argument")
@click.argument("name")
@click.argument("role_name")
@connected
async def grant_role(call: Invocation, name: str, role_name: str) -> None:
    """Grant the role ROLE_NAME to the user NAME."""
    request = m.AuthUserGrantRoleRequest(user=name, role=role_name)
    call.display.show(await call.client.call(request), user=name, role=role_name)


@user.command("revoke-role", needs="user revoke-role requires user name and role name as its argument")
@click.argument("name")
@click.argument("role_name")
@connected
async def revoke_role(call: Invocation, name: str, role_name: str) -> None:
    """Revoke the role ROLE_NAME from the user NAME."""
    request = m.AuthUserRevokeRoleRequest(name=name, role=role_name)
    call.display.show(await call.client.call(request), user=name, role=role_name)


@click.group(cls=CtlGroup)
def role() -> None:
    """Manage roles and their permissions."""


@role.command("add", needs="role add command requires role name as its argument")
@click.argument("name")
@connected
async def add_role(call: Invocation, name: str) -> None:
    """Add the role NAME."""
    call.display.show(await call.client.call(m.AuthRoleAddRequest(name=name)), role=name)


@role.command("delete", needs="role delete command requires role name as its argument")
@click.argument("name")
@connected
async def delete_role(call: Invocation, name: str) -> None:
    """Delete the role NAME."""
    call.display.show(await call.client.call(m.AuthRoleDeleteRequest(role=name)), role=name)


@role.command("get", needs="role get command requires role name as its argument")
@click.argument("name")
@connected
async def get_role(call: Invocation, name: str) -> None:
    """Show the permissions of the role NAME."""
    call.display.show(await call.client.call(m.AuthRoleGetRequest(role=name)), role=name)


@role.command("list", needs="role list command requires no arguments")
@connected
async def list_roles(call: Invocation) -> None:
    """List all roles."""
    call.display.show(await call.client.call(m.AuthRoleListRequest()))


_prefix = click.option("--prefix", is_flag=True, help="Select all keys that start with KEY.")
_from_key = click.option("--from-key", is_flag=True, help="Select all keys greater than or equal to KEY.")


@role.command(
    "grant-permission",
    needs="role grant command requires role name, permission type, and key [endkey] as its argument",
    ignores_more=True,
)
@click.argument("name")
@click.argument("kind", type=click.Choice(["read", "write", "readwrite"], case_sensitive=False))
@click.argument("key")
@click.argument("end_key", required=False)
@_prefix
@_from_key
@connected
async def grant_permission(
    call: Invocation, name: str, kind: str, key: str, end_key: str | None, *, prefix: bool, from_key: bool
) -> None:
    """Grant a permission to the role NAME.

    The permission covers KEY, or the range from KEY up to END_KEY (exclusive).
    """
    start, end = key_range(key, end_key, prefix=prefix, from_key=from_key)
    permission = m.Permission(m.PermissionType[kind.upper()], start or b"\0", end)
    call.display.show(await call.client.call(m.AuthRoleGrantPermissionRequest(name=name, perm=permission)), role=name)


@role.command(
    "revoke-permission",
    needs="role revoke-permission command requires role name and key [endkey] as its argument",
    ignores_more=True,
)
@click.argument("name")
@click.argument("key")
@click.argument("end_key", required=False)
@_prefix
@_from_key
@connected
async def revoke_permission(
    call: Invocation, name: str, key: str, end_key: str | None, *, prefix: bool, from_key: bool
) -> None:
    """Revoke a permission from the role NAME.

    KEY and END_KEY must match the granted permission exactly.
    """
    start, end = key_range(key, end_key, prefix=prefix, from_key=from_key)
    request = m.AuthRoleRevokePermissionRequest(role=name, key=start or b"\0", range_end=end)
    call.display.show(await call.client.call(request), role=name, key=os.fsencode(key), end=end)
