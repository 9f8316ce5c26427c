"""Every kind of credentials, after every change of authentication, with every way to send a call."""

import itertools
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

import pytest
import trio
import trustme

from tests.client.entry_points import ENTRY_POINTS
from tests.harness.password_hashes import salted_hash
from tests.harness.servers import free_ports, lone_member, running
from trioetcd.api import messages as m
from trioetcd.client import AuthFailed, EtcdError, Tls, connect
from trioetcd.client.transport.channel import Channel
from trioetcd.client.transport.member_search import MemberSearch

pytestmark = [pytest.mark.conformance, pytest.mark.process]

NUMBERS = itertools.count()
CREDENTIALS = {
    "password": {"user": "alice"},
    "password over JSON": {"user": "alice", "transport": "json"},
    "certificate": {"common_name": "root"},
    "password and an unknown certificate": {"user": "alice", "common_name": "stranger"},
    "password and a certificate without roles": {"user": "alice", "common_name": "nobody"},
}


@dataclass
class Member:
    """It accepts certificates on one port, and plaintext on another."""

    kind: str
    plain_url: str
    tls_url: str
    certificates: dict[str, Tls]

    def connect(self, user=None, common_name=None, transport="grpc"):
        return connect(
            self.tls_url if common_name else self.plain_url,
            credentials=user and (user, "pw"),
            tls=self.certificates.get(common_name),
            transport=transport,
        )

    @asynccontextmanager
    async def administered(self, *, is_enabled=True):
        async with self.connect(common_name="root") as admin:
            await set_auth(admin, is_enabled=is_enabled)
            yield admin


async def set_auth(admin, *, is_enabled):
    if (await admin.call(m.AuthStatusRequest())).enabled != is_enabled:
        await admin.call(m.AuthEnableRequest() if is_enabled else m.AuthDisableRequest())


@pytest.fixture(
    scope="module", params=[*itertools.product(["etcd", "newest-etcd", "trioetcd"], ["simple", "jwt"])], ids="-".join
)
def member(request, tmp_path_factory):
    (kind, tokens), folder, ca = request.param, tmp_path_factory.mktemp("logins"), trustme.CA()
    ca.cert_pem.write_to_path(folder / "ca")
    for name in ("member", "root", "stranger", "nobody"):
        ca.issue_cert("127.0.0.1", common_name=name).private_key_and_cert_chain_pem.write_to_path(folder / name)
    (folder / "secret").write_bytes(b"k" * 32)
    flags = [
        *("--bcrypt-cost=4", "--client-cert-auth", f"--trusted-ca-file={folder}/ca", "--unsafe-no-fsync"),
        *(f"--cert-file={folder}/member", f"--key-file={folder}/member"),
        "--auth-token=simple" if tokens == "simple" else f"--auth-token=jwt,sign-method=HS256,priv-key={folder}/secret",
    ]
    server, tls_url = lone_member(kind, folder, extra=flags), f"https://127.0.0.1:{free_ports(1)[0]}"
    server.command = [f"{one},{tls_url}" if one.startswith("--listen-client-urls") else one for one in server.command]
    certificates = {name: Tls(ca=folder / "ca", cert=folder / name) for name in ("root", "stranger", "nobody")}
    member = Member(kind, server.client_url, tls_url, certificates)

    async def add_users():
        async with member.connect() as client:
            await client.call(m.AuthRoleAddRequest(name="root"))
            for name in ("root", "alice", "nobody"):
                await client.call(m.AuthUserAddRequest(name=name, password="pw"))
            for name in ("root", "alice"):
                await client.call(m.AuthUserGrantRoleRequest(user=name, role="root"))

    with running(server):
        trio.run(add_users)
        yield member


async def add_role(admin):
    await admin.call(m.AuthRoleAddRequest(name=f"unrelated-{next(NUMBERS)}"))


async def restart_auth(admin):
    await set_auth(admin, is_enabled=False)
    await set_auth(admin, is_enabled=True)


CHANGES = {
    "enabled": lambda admin: set_auth(admin, is_enabled=True),
    "disabled": lambda admin: set_auth(admin, is_enabled=False),
    "disabled and enabled": restart_auth,
    "role added": add_role,
    "password hashed again": lambda admin: admin.call(
        m.AuthUserChangePasswordRequest(name="alice", hashedPassword=salted_hash("pw", next(NUMBERS)))
    ),
}


async def failure_of(send, client):
    try:
        with trio.fail_after(20):
            await send(client.namespace(f"{next(NUMBERS)}/"))
    except (EtcdError, trio.TooSlowError) as error:
        return repr(error)
    return None


def check(failures):
    if lines := [f"{name}, {way}: {failure}" for (name, way), failure in failures.items() if failure]:
        pytest.fail("\n".join(lines), pytrace=False)


@pytest.mark.parametrize("change", CHANGES)
async def test_the_first_call_after_a_change_succeeds(member, change):
    failures, clients = {}, {}

    async def attempt(name, way):
        failures[name, way] = await failure_of(ENTRY_POINTS[way], clients[name])

    async with member.administered() as admin, AsyncExitStack() as stack:
        for way in ENTRY_POINTS:
            await set_auth(admin, is_enabled=change != "enabled")
            for name, options in CREDENTIALS.items():
                if name not in clients or (change == "enabled" and "user" in options):  # it must have no token yet
                    clients[name] = await stack.enter_async_context(member.connect(**options))
            async with trio.open_nursery() as nursery:
                for client in clients.values():
                    nursery.start_soon(client.get, "k")
            await CHANGES[change](admin)
            async with trio.open_nursery() as nursery:
                for name in clients:
                    nursery.start_soon(attempt, name, way)
    check(failures)


async def test_calls_succeed_while_unrelated_roles_are_added(member):
    async def add_roles():
        for _ in range(3):
            await add_role(admin)

    failures = {}
    async with member.administered() as admin:
        for name in ("password", "password over JSON", "certificate"):
            async with member.connect(**CREDENTIALS[name]) as client:
                await client.get("k")
                for way, send in ENTRY_POINTS.items():
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(add_roles)
                        failures[name, way] = await failure_of(send, client)
    check(failures)


@pytest.mark.parametrize("change", CHANGES)
async def test_open_blocks_continue_after_a_change(member, change):
    async with member.administered(is_enabled=change != "enabled") as admin, AsyncExitStack() as stack:
        opened = []
        for options in CREDENTIALS.values():
            client = (await stack.enter_async_context(member.connect(**options))).namespace(f"{next(NUMBERS)}/")
            blocks = client.watch("k"), client.mirror("k"), client.lock("l"), client.register("k", "before")
            opened.append([client, *[await stack.enter_async_context(block) for block in blocks]])
        await CHANGES[change](admin)
        for client, watch, mirror, lock, registration in opened:
            with trio.fail_after(20):
                registration.update("after")
                assert [(await anext(watch)).value for _ in range(2)] == [b"before", b"after"]
                await mirror.wait_synced()
                assert (mirror["k"], (await client.txn(compare=[lock.guard])).succeeded) == (b"after", True)


@pytest.mark.parametrize("was_enabled", [False, True])
async def test_a_password_takes_precedence_over_a_certificate_with_more_rights(member, was_enabled):
    """etcd 3.5.1 cannot tell such a client that authentication was enabled, unless it denies a call."""
    async with member.administered(is_enabled=was_enabled) as admin, member.connect("nobody", "root") as client:
        await failure_of(ENTRY_POINTS["get"], client)
        await set_auth(admin, is_enabled=False)
        await client.put("k")
        await set_auth(admin, is_enabled=True)
        failure = await failure_of(ENTRY_POINTS["put"], client)
        assert member.kind == "etcd" if failure is None else "permission denied" in failure


async def test_an_unknown_user_is_reported_without_retries_while_authentication_is_disabled(member):
    async with member.administered(is_enabled=False), member.connect("alice", "stranger") as client:
        for _ in range(2):
            assert "not found" in await failure_of(lambda one: one.call(m.AuthUserGetRequest(name="unknown")), client)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({}, "user name is empty"),
        ({"common_name": "stranger"}, "permission denied"),
        ({"user": "nobody"}, "permission denied"),
        ({"user": "nobody", "common_name": "stranger"}, "permission denied"),
        ({"user": "unknown", "common_name": "root"}, "authentication failed"),
    ],
    ids=str,
)
async def test_a_refusal_is_reported_without_retries(member, options, error):
    async with member.administered(), member.connect(**options) as client:
        for way in ("get", "put", "watch", "register", "lock"):
            failure = await failure_of(ENTRY_POINTS[way], client)
            assert error in failure or (way == "watch" and "permission denied" in failure)  # as etcd 3.5.1 puts it


@pytest.mark.parametrize("member", [("newest-etcd", "simple"), ("newest-etcd", "jwt")], ids="-".join, indirect=True)
async def test_an_idle_client_tries_a_changed_password_only_once(member, monkeypatch):
    """trioetcd cancels the user's watches instead."""

    async def log_in(channel, original=Channel._log_in):
        logins.append(channel)
        await original(channel)

    async def check(search, tasks, original=MemberSearch.run):
        verdicts.append(await original(search, tasks))
        return verdicts[-1]

    logins, verdicts, name = [], [], f"user-{next(NUMBERS)}"
    monkeypatch.setattr("trioetcd.client.transport.watch_checks._INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(Channel, "_log_in", log_in)
    monkeypatch.setattr(MemberSearch, "run", check)
    async with member.administered() as admin:
        await admin.call(m.AuthUserAddRequest(name=name, password="pw"))
        await admin.call(m.AuthUserGrantRoleRequest(user=name, role="root"))
        async with member.connect(name) as client, client.mirror(name) as mirror:
            await admin.call(m.AuthUserChangePasswordRequest(name=name, password="new"))
            verdicts.clear()
            while len(verdicts) < 6:  # noqa: ASYNC110 # the checks have no event
                await trio.sleep(0.05)
            await admin.put(name, "new")
            await mirror.wait_changed(since=mirror.revision if name not in mirror else 0)
            assert (len(logins) <= 2, mirror[name]) == (True, b"new")
            with pytest.raises(AuthFailed):
                await client.get(name)
