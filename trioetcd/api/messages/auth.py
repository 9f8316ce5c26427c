"""Messages of the Auth service, which manages users, roles, permissions and tokens."""

from enum import IntEnum

from trioetcd.api.messages.common import ResponseHeader
from trioetcd.api.schema import MaybeNone, boolean, bytes_, enum, enumeration, message, nested, string, uint64


@enum("authpb.Permission.Type")
class PermissionType(IntEnum):
    """The kind of access that a permission grants."""

    READ = 0
    WRITE = 1
    READWRITE = 2


@message("authpb.UserAddOptions")
class UserAddOptions:
    """Options for a new user. A user created with `no_password` cannot log in with a password."""

    no_password: bool = boolean(1)


@message("authpb.User")
class User:
    """A stored user record. `password` holds the password hash."""

    name: bytes = bytes_(1)
    password: bytes = bytes_(2)
    roles: list[str] = string(3, repeated=True)
    options: UserAddOptions | None = nested(4, lambda: UserAddOptions)


@message("authpb.Permission")
class Permission:
    """A role's access to a key or a range of keys."""

    permType: int = enumeration(1, PermissionType)
    key: bytes = bytes_(2)
    range_end: bytes = bytes_(3)


@message("authpb.Role")
class Role:
    """A stored role and its permissions."""

    name: bytes = bytes_(1)
    keyPermission: list[Permission] = nested(2, lambda: Permission, repeated=True)


@message("etcdserverpb.AuthEnableRequest")
class AuthEnableRequest:
    """Enables authentication. The `root` user must exist and have the `root` role."""


@message("etcdserverpb.AuthDisableRequest")
class AuthDisableRequest:
    """Disables authentication."""


@message("etcdserverpb.AuthStatusRequest")
class AuthStatusRequest:
    """Checks whether authentication is enabled."""


@message("etcdserverpb.AuthenticateRequest")
class AuthenticateRequest:
    """Exchanges a user name and password for a token."""

    name: str = string(1)
    password: str = string(2, secret=True)


@message("etcdserverpb.AuthUserAddRequest")
class AuthUserAddRequest:
    """Creates a user."""

    name: str = string(1)
    password: str = string(2, secret=True)
    options: UserAddOptions | None = nested(3, lambda: UserAddOptions)
    hashedPassword: str = string(4, secret=True)


@message("etcdserverpb.AuthUserGetRequest")
class AuthUserGetRequest:
    """Gets a user's roles."""

    name: str = string(1)


@message("etcdserverpb.AuthUserDeleteRequest")
class AuthUserDeleteRequest:
    """Deletes a user."""

    name: str = string(1)


@message("etcdserverpb.AuthUserChangePasswordRequest")
class AuthUserChangePasswordRequest:
    """Changes a user's password."""

    name: str = string(1)
    password: str = string(2, secret=True)
    hashedPassword: str = string(3, secret=True)


@message("etcdserverpb.AuthUserGrantRoleRequest")
class AuthUserGrantRoleRequest:
    """Grants a role to a user."""

    user: str = string(1)
    role: str = string(2)


@message("etcdserverpb.AuthUserRevokeRoleRequest")
class AuthUserRevokeRoleRequest:
    """Revokes `role` from the user `name`."""

    name: str = string(1)
    role: str = string(2)


@message("etcdserverpb.AuthRoleAddRequest")
class AuthRoleAddRequest:
    """Creates a role with no permissions."""

    name: str = string(1)


@message("etcdserverpb.AuthRoleGetRequest")
class AuthRoleGetRequest:
    """Gets a role's permissions."""

    role: str = string(1)


@message("etcdserverpb.AuthUserListRequest")
class AuthUserListRequest:
    """Lists all users."""


@message("etcdserverpb.AuthRoleListRequest")
class AuthRoleListRequest:
    """Lists all roles."""


@message("etcdserverpb.AuthRoleDeleteRequest")
class AuthRoleDeleteRequest:
    """Deletes a role and revokes it from all users."""

    role: str = string(1)


@message("etcdserverpb.AuthRoleGrantPermissionRequest")
class AuthRoleGrantPermissionRequest:
    """Grants a permission to the role `name`."""

    name: str = string(1)
    perm: Permission | None = nested(2, lambda: Permission)


@message("etcdserverpb.AuthRoleRevokePermissionRequest")
class AuthRoleRevokePermissionRequest:
    """Revokes a role's permission for exactly this key or range."""

    role: str = string(1)
    key: bytes = bytes_(2)
    range_end: bytes = bytes_(3)


@message("etcdserverpb.AuthEnableResponse")
class AuthEnableResponse:
    """Confirms that authentication is enabled."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthDisableResponse")
class AuthDisableResponse:
    """Confirms that authentication is disabled."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthStatusResponse")
class AuthStatusResponse:
    """The authentication status. `authRevision` increases when users, roles or permissions change."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    enabled: bool = boolean(2)
    authRevision: int = uint64(3)


@message("etcdserverpb.AuthenticateResponse")
class AuthenticateResponse:
    """The token to send with subsequent requests."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    token: str = string(2, secret=True)


@message("etcdserverpb.AuthUserAddResponse")
class AuthUserAddResponse:
    """Confirms that the user was created."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthUserGetResponse")
class AuthUserGetResponse:
    """The names of a user's roles."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    roles: list[str] = string(2, repeated=True)


@message("etcdserverpb.AuthUserDeleteResponse")
class AuthUserDeleteResponse:
    """Confirms that the user was deleted."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthUserChangePasswordResponse")
class AuthUserChangePasswordResponse:
    """Confirms that the password was changed."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthUserGrantRoleResponse")
class AuthUserGrantRoleResponse:
    """Confirms that the role was granted."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthUserRevokeRoleResponse")
class AuthUserRevokeRoleResponse:
    """Confirms that the role was revoked."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthRoleAddResponse")
class AuthRoleAddResponse:
    """Confirms that the role was created."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthRoleGetResponse")
class AuthRoleGetResponse:
    """A role's permissions."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    perm: list[Permission] = nested(2, lambda: Permission, repeated=True)


@message("etcdserverpb.AuthRoleListResponse")
class AuthRoleListResponse:
    """The names of all roles."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    roles: list[str] = string(2, repeated=True)


@message("etcdserverpb.AuthUserListResponse")
class AuthUserListResponse:
    """The names of all users."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
    users: list[str] = string(2, repeated=True)


@message("etcdserverpb.AuthRoleDeleteResponse")
class AuthRoleDeleteResponse:
    """Confirms that the role was deleted."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthRoleGrantPermissionResponse")
class AuthRoleGrantPermissionResponse:
    """Confirms that the permission was granted."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)


@message("etcdserverpb.AuthRoleRevokePermissionResponse")
class AuthRoleRevokePermissionResponse:
    """Confirms that the permission was revoked."""

    header: ResponseHeader | MaybeNone = nested(1, lambda: ResponseHeader)
