"""The restores that the enumeration generates are those that the real commands accept."""

import subprocess

import pytest

from tests.harness.mistakes import save_snapshot
from tests.harness.programs import program
from tests.starts.restores import RESTORES, Listing
from trioetcd.cli.files.new_member import new_member
from trioetcd.config import ConfigError, InitialMember, parse_url
from trioetcd.log import null_logger
from trioetcd.startup.rules.initial_cluster import initial_members
from trioetcd.storage.members import compute_cluster_id
from trioetcd.testing.cluster import MemoryCluster
from trioetcd.testing.simulation import simulate

EVERYONE = tuple(InitialMember(f"m{one}", (parse_url(f"http://127.0.0.1:{one}2380"),)) for one in (1, 2, 3))
OWN = EVERYONE[0]


def flags_of(restore):
    listed = {Listing.ABSENT: (), Listing.OWN: (OWN,), Listing.ALL: EVERYONE}[restore.listing]
    flags = {
        "name": restore.has_name and OWN.name,
        "initial-advertise-peer-urls": restore.has_url and str(OWN.peer_urls[0]),
        "initial-cluster": ",".join(f"{one.name}={one.peer_urls[0]}" for one in listed),
    }
    return {name: value for name, value in flags.items() if value}


@pytest.mark.parametrize("restore", [one for one in RESTORES if not one.is_etcdutl], ids=str)
def test_our_command_restores_the_same_members(restore):
    if (expected := restore.config(OWN, EVERYONE)) is None:
        with pytest.raises(ConfigError):
            new_member(flags_of(restore), null_logger())
    else:
        assert initial_members(new_member(flags_of(restore), null_logger())) == initial_members(expected)


async def _save(folder):
    async with MemoryCluster(1) as cluster:
        return await save_snapshot(cluster.members[0], folder)


@pytest.mark.process
def test_etcdutl_restores_the_same_members(tmp_path):
    command = [program("etcdutl"), "snapshot", "restore", simulate(_save, tmp_path)]
    for number, restore in enumerate(one for one in RESTORES if one.is_etcdutl):
        flags = flags_of(restore) | {"data-dir": tmp_path / str(number)}
        words = (f"--{name}={value}" for name, value in flags.items())
        result = subprocess.run([*command, *words], capture_output=True, text=True, check=False)
        expected = restore.config(OWN, EVERYONE)
        assert (result.returncode == 0) == (expected is not None), (restore, result.stderr)
        if expected is not None:
            cluster_id = compute_cluster_id(one.id for one in initial_members(expected))
            assert f'"cluster-id": "{cluster_id:x}"' in result.stderr, restore
