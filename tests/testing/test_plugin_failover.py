"""The first failover test that users of the plugin write."""

import pytest


@pytest.mark.parametrize("victim", range(3))
def test_a_write_succeeds_right_after_any_member_is_killed(etcd_cluster, victim):
    with etcd_cluster.connect() as client:
        client.put("key", "before")
        etcd_cluster.kill(victim)
        client.put("key", "after")
        (found,) = client.get("key").kvs
        assert (found.value, found.version) == (b"after", 2)
