"""Data directories that `write_earlier_data.py` created with earlier releases open without data loss."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from zipfile import ZipFile

import pytest
import trio
from trio.testing import MockClock

from tests.storage.damage import member_on
from tests.storage.write_earlier_data import ARCHIVES, OLD_REVISION, PASSWORD, describe_keys
from trioetcd import client as etcd
from trioetcd.api import messages as m
from trioetcd.testing.member import MemoryMember


@pytest.fixture(params=ARCHIVES)
def written(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    with ZipFile(ARCHIVES[request.param]) as archive:
        archive.extractall(tmp_path)
    return tmp_path


@asynccontextmanager
async def client_of(member: MemoryMember, name: str) -> AsyncIterator[etcd.Client]:
    """Open a client that logs in, which checks that the password hash was preserved."""

    async def open_stream(endpoint: etcd.Endpoint) -> trio.abc.Stream:
        return await member._network.host("client").dial(endpoint.url)

    async with etcd.connect([member.client_url], credentials=(name, PASSWORD), open_stream=open_stream) as client:
        yield client


@pytest.mark.always
async def test_a_data_dir_from_an_earlier_release_opens_intact(written: Path, autojump_clock: MockClock) -> None:
    told = json.loads((written / "told.json").read_text())
    assert len(list((written / "data/member/snap").iterdir())) > 1
    assert not (written / "data/member/wal/0000000000000000-0000000000000000.wal").exists(), (
        "invalid test data: the data directory still contains its first WAL segment, which should be purged"
    )
    async with member_on(written / "data") as member:
        for _ in range(2):  # both before and after this version has written to it
            await member.start()
            async with client_of(member, "root") as root, client_of(member, "alice") as alice:
                assert await describe_keys(root, 0) == told["now"]
                assert await describe_keys(root, OLD_REVISION) == told["before"]
                with pytest.raises(etcd.Compacted):
                    await root.get("key", revision=told["compacted"] - 1)
                assert (await alice.get("key1", prefix=True)).count > 0
                with pytest.raises(etcd.PermissionDenied):
                    await alice.get("key3")
                for lease_id, ttl in ((7, 100_000), (-8, 200_000)):
                    lease = await root.call(m.LeaseTimeToLiveRequest(ID=lease_id, keys=True))
                    assert lease.grantedTTL == ttl
                    assert len(lease.keys) == sum(key[-1] == lease_id for key in told["now"])
                alarms = (await root.call(m.AlarmRequest())).alarms
                assert [(one.memberID, one.alarm) for one in alarms] == [(99, m.AlarmType.NOSPACE)]
                assert [one.ID for one in (await root.call(m.MemberListRequest())).members] == told["members"]
            await member.stop()
        await member.start()
        async with client_of(member, "root") as root:
            await root.call(m.AlarmRequest(action=m.AlarmAction.DEACTIVATE, alarm=m.AlarmType.NOSPACE, memberID=99))
            written_at = (await root.put("new", "value")).header
            assert written_at is not None
            assert written_at.revision == told["revision"] + 1
