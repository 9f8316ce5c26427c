"""What operators do to a cluster while it works: compact, defragment, change members and roles."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import NamedTemporaryFile

import trio

from tests.node.faults import Faults
from tests.node.history import KEYS
from tests.node.random_clients import LeasingClients
from trioetcd.api import messages as m
from trioetcd.client import EtcdError
from trioetcd.storage.etcd_files.summary import summarise_database
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.member import MemoryMember

MEMBERS_MAX = 5


class Operations(Faults):
    """Faults, and what operators do."""

    def __init__(self, cluster: MemoryCluster, random: Random, clients: LeasingClients) -> None:
        super().__init__(cluster, random)
        self._clients = clients

    def kinds(self) -> tuple[Callable[[MemoryMember], Awaitable[None]], ...]:
        often = (self._compact, self._compact, self._defragment, self._change_roles)
        return (*super().kinds(), *often, self._grow, self._shrink, self._delete_slowly, self._look_behind_deletion)

    async def _compact(self, member: MemoryMember) -> None:
        """No newer revision than `Watching` has seen: it has to see them all."""
        revision = self._clients.past_revision()
        await self._ask(member, m.CompactionRequest(revision=revision, physical=self._random.random() < 0.3))

    async def _defragment(self, member: MemoryMember) -> None:
        await self._ask(member, m.DefragmentRequest())

    async def _change_roles(self, member: MemoryMember) -> None:
        name, key = self._random.choice("xyz"), self._random.choice(KEYS)
        permission = m.Permission(permType=m.PermissionType.WRITE, key=key)
        grant = m.AuthRoleGrantPermissionRequest(name=name, perm=permission)
        for request in (m.AuthRoleAddRequest(name=name), grant, m.AuthRoleDeleteRequest(role=name)):
            if self._random.random() < 0.7:
                await self._ask(member, request)

    async def _delete_slowly(self, member: MemoryMember) -> None:
        """All keys go, which takes one member longer than an election; the next thing may come before it is done."""
        member.thread_seconds = self._random.choice([0.1, 1, 3])
        await self._ask(member, m.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        await trio.sleep(self._random.choice([0, 0.1, 1]))
        member.thread_seconds = 0.0

    async def _look_behind_deletion(self, member: MemoryMember) -> None:
        """While a deletion is written behind, a backup has it, and so has a hash."""
        member.thread_seconds = 0.5
        with suppress(EtcdError), trio.move_on_after(10):
            if member.is_running and (gone := await member.client.delete("", prefix=True)).deleted:
                await self._random.choice((self._check_backup, self._check_hashes))(member, gone.header.revision)
        member.thread_seconds = 0.0

    async def _check_backup(self, member: MemoryMember, revision: int) -> None:
        with NamedTemporaryFile(buffering=0) as file:
            async with member.client.snapshot() as pieces:
                async for piece in pieces:
                    file.write(piece)
            assert summarise_database(Path(file.name)).revision >= revision

    async def _check_hashes(self, member: MemoryMember, revision: int) -> None:
        own = await member.client.call(m.HashKVRequest())
        assert own.hash_revision >= revision
        for other in self._cluster.others(member):
            if other.is_running:
                told = await other.client.call(m.HashKVRequest(revision=own.hash_revision))
                assert told.hash == own.hash or told.compact_revision != own.compact_revision

    async def _ask(self, member: MemoryMember, request: object) -> None:
        """One request, answered or not."""
        with suppress(EtcdError), trio.move_on_after(10):
            if member.is_running:
                await member.client.call(request)

    async def _grow(self, _: MemoryMember) -> None:
        """A member comes, at first as a learner or not. The next fault may find it in the middle of a snapshot."""
        if len(self._cluster.members) < MEMBERS_MAX:
            with trio.CancelScope(shield=True):  # else nobody would know whether it is one
                await self._add()

    async def _add(self) -> None:
        leader = await self._cluster.wait_leader()
        is_learner = self._random.random() < 0.5
        try:
            added = await self._cluster.call_member_add(is_learner=is_learner, through=leader.client)
        except EtcdError:
            await self._forget_strangers()
            return
        joined = self._cluster.new_member(added)
        await joined.start()
        while is_learner:
            leader = await self._cluster.wait_leader()
            with suppress(EtcdError):
                await self._cluster.promote_member(joined, through=leader.client)
            is_learner = joined.id not in leader.parts.machine.applied.conf_state.voters

    async def _shrink(self, _: MemoryMember) -> None:
        """A member goes, but not the first, which the cluster's client knows."""
        if len(self._cluster.members) > 3:
            with trio.CancelScope(shield=True):  # as above
                await self._remove(self._random.choice(self._cluster.members[1:]).id)

    async def _forget_strangers(self) -> None:
        """Remove who was added by a request without an answer."""
        known = {member.id for member in self._cluster.members}
        leader = await self._cluster.wait_leader()
        for one in leader.parts.machine.members.members():
            if one.id not in known:
                await self._remove(one.id)

    async def _remove(self, member_id: int) -> None:
        """Remove a member, however often that has to be asked for."""
        while True:
            leader = await self._cluster.wait_leader()
            if member_id not in {one.id for one in leader.parts.machine.members.members()}:
                break
            await self._ask(leader, m.MemberRemoveRequest(ID=member_id))
            await trio.sleep(0.1)
        gone = [member for member in self._cluster.members if member.id == member_id]
        self._cluster.members = tuple(member for member in self._cluster.members if member not in gone)
        for member in gone:
            await member.wait_ended()
