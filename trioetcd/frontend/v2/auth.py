"""The `/v2/auth` endpoints, which manage users and roles and enable authentication."""

from collections.abc import Iterable
from typing import Final

from trioetcd.api.errors import ApiError
from trioetcd.api.json_codec.encoder import quote
from trioetcd.frontend.http.paths import decode_path
from trioetcd.frontend.http.response_headers import JSON
from trioetcd.frontend.v2.responses import Responder, read_body
from trioetcd.net.http11 import Request, ServerConnection
from trioetcd.node.calls import CallContext
from trioetcd.node.v2.auth import V2Auth
from trioetcd.node.v2.records import User, V2AuthError, V2Role
from trioetcd.storage.v2.errors import V2Error, V2ErrorKind

PREFIX: Final = "/v2/auth"

type Reply = tuple[int, str]
"""An HTTP status and body. A newline is appended to non-empty bodies."""


class AuthHandler:
    """Serves `/v2/auth/enable` and the `/v2/auth/users` and `/v2/auth/roles` subtrees."""

    is_stream = False

    def __init__(self, *, auth: V2Auth, responder: Responder) -> None:
        self._auth = auth
        self._responder = responder

    async def handle(self, connection: ServerConnection, request: Request, context: CallContext) -> None:
        responder = self._responder
        kind, *names = decode_path(request.path).removeprefix(PREFIX).strip("/").split("/")
        if len(names) > 1:
            await responder.refuse(connection, request, 400, "Invalid path")
            return
        methods = "GET,PUT,DELETE" if names or kind == "enable" else "GET"
        if request.method not in methods.split(","):
            await responder.refuse_method(connection, request, methods)
            return
        is_open = kind == "enable" and request.method == "GET"
        if not (is_open or await self._auth.is_root(self._responder.caller_of(request, context))):
            await responder.refuse(connection, request, 401, "Insufficient credentials")
            return
        try:
            body = await read_body(connection) if request.method == "PUT" and names else b""
            status, text = await self._respond(request.method, kind, names, body)
        except V2AuthError as error:
            await responder.refuse(connection, request, error.status, error.text, fields=responder.cluster)
        except ApiError as error:  # the password cannot be hashed
            await responder.refuse(connection, request, 400, error.message, fields=responder.cluster)
        except ValueError:  # includes BadShape
            text = "Invalid JSON in request body."
            await responder.refuse(connection, request, 400, text, fields=responder.cluster)
        except V2Error as error:
            if error.kind is V2ErrorKind.RAFT_INTERNAL:  # the reason is left out, as in etcd
                await responder.refuse(connection, request, 500, "Internal Server Error", fields=responder.cluster)
            else:
                await responder.refuse_change(connection, request, error)
        else:
            fields = (*JSON, *responder.cluster)
            await responder.send(connection, request, status, fields, f"{text}\n".encode() if text else b"")

    async def _respond(self, method: str, kind: str, names: list[str], body: bytes) -> Reply:
        if kind == "enable":
            return await self._switch(method)
        if kind == "users":
            return await self._for_user(method, names[0], body) if names else (200, self._users())
        return await self._for_role(method, names[0], body) if names else (200, self._roles())

    async def _switch(self, method: str) -> Reply:
        if method == "GET":
            return 200, f'{{"enabled":{"true" if self._auth.is_enabled else "false"}}}'
        await (self._auth.enable() if method == "PUT" else self._auth.disable())
        return 200, ""

    # -- users

    def _users(self) -> str:
        known = {role.name: role for role in self._auth.roles()}
        users = [_with_roles(user, filter(None, map(known.get, user.roles or ()))) for user in self._auth.users()]
        encoded = f"[{','.join(users)}]" if users else "null"
        return f'{{"users":{encoded}}}'

    async def _for_user(self, method: str, name: str, body: bytes) -> Reply:
        auth = self._auth
        if method == "GET":
            user = auth.user(name)
            return 200, _with_roles(user, [auth.role(role) for role in user.roles or ()])
        if method == "DELETE":
            await auth.delete_user(name)
            return 200, ""
        given = User.parse(body)
        if given.name != name:
            raise V2AuthError(400, "User JSON name does not match the name in the URL")
        is_created = False
        if given.grant or given.revoke:
            if given.roles:
                raise V2AuthError(400, "User JSON contains both roles and grant/revoke")
            user = await auth.update_user(given)
        elif given.roles:
            user = await auth.create_user(given)  # etcd responds with 200 here, not 201
        else:
            user, is_created = await auth.put_user(given)
        return 201 if is_created else 200, user.json()

    # -- roles

    def _roles(self) -> str:
        return f'{{"roles":[{",".join(role.json() for role in self._auth.roles())}]}}'

    async def _for_role(self, method: str, name: str, body: bytes) -> Reply:
        auth = self._auth
        if method == "GET":
            return 200, auth.role(name).json()
        if method == "DELETE":
            await auth.delete_role(name)
            return 200, ""
        given = V2Role.parse(body)
        if given.name != name:
            raise V2AuthError(400, "Role JSON name does not match the name in the URL")
        if all(change is None or change.is_empty for change in (given.grant, given.revoke)):
            await auth.create_role(given)
            return 201, given.json()
        if not given.access.is_empty:
            raise V2AuthError(400, "Role JSON contains both permissions and grant/revoke")
        return 200, (await auth.update_role(given)).json()


def _with_roles(user: User, roles: Iterable[V2Role]) -> str:
    """Encode a user with full role objects instead of role names."""
    encoded = ",".join(role.json() for role in roles)
    return f'{{"user":{quote(user.name)}' + (f',"roles":[{encoded}]}}' if encoded else "}")
