"""Helpers that call a member's services with a token, as a front end does."""

from typing import Any

from tests.harness.methods import method_of
from trioetcd.api import messages as m
from trioetcd.api.services import RPCS
from trioetcd.node.calls import CallContext
from trioetcd.testing.member import MemoryMember

_BY_REQUEST = {rpc.request: rpc for rpc in RPCS if not (rpc.server_streaming and not rpc.client_streaming)}


async def ask(
    member: MemoryMember, request: object, token: str | None = None, *, context: CallContext | None = None
) -> Any:
    """Return the response to a request, or raise `ApiError`."""
    method = method_of(member.services, _BY_REQUEST[type(request)])
    assert method is not None
    return await method(request, context or CallContext(token=token))


async def log_in(member: MemoryMember, name: str, password: str) -> str:
    token: str = (await ask(member, m.AuthenticateRequest(name=name, password=password))).token
    return token


async def set_up(member: MemoryMember) -> None:
    """Enable auth with two users: root, and alice, who can read and write only the range from `a` to `b`."""
    everything = [
        m.AuthUserAddRequest(name="root", password="rpw"),
        m.AuthUserGrantRoleRequest(user="root", role="root"),
        m.AuthUserAddRequest(name="alice", password="apw"),
        m.AuthRoleAddRequest(name="r"),
        m.AuthRoleGrantPermissionRequest(name="r", perm=m.Permission(m.PermissionType.READWRITE, b"a", b"b")),
        m.AuthUserGrantRoleRequest(user="alice", role="r"),
        m.AuthEnableRequest(),
    ]
    for request in everything:
        await ask(member, request)
