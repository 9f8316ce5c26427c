"""Runs the commands in STANDBY.md against real etcd and trioetcd processes."""

import json
import os
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace

import pytest

from tests.frontend.ui.browser import browsing, chromium
from tests.harness.calls import wait_for
from tests.harness.kubernetes import KubeApiServer
from tests.harness.programs import program
from tests.harness.servers import Server, cluster_of, command_of, free_ports, running
from tests.harness.wire import Connection
from tests.manual.page import Page
from tests.process.small_disk import filled, small_disk
from tests.process.upgrading import start_as
from tests.third_party.kubernetes_load import CACHE_INITIALIZATIONS, LIFECYCLE, WRITERS, Load
from tests.tools.standby.deployment import create_members, create_standby, page, secure, urls
from tests.tools.standby.upgrading import thawed_clusters
from trioetcd.api import messages as m
from trioetcd.api.standby import Action, StandbyRequest
from trioetcd.client import EtcdError, blocking
from trioetcd.node.space.disk_monitor import DATABASE_RESERVE_BYTES
from trioetcd.storage.wal.segment import SEGMENT_BYTES

__all__ = ["page"]  # fixtures

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

FAILING_SWITCHES = (
    ("exit 3", 1),
    ('kill "$(cat pid)"; sleep 5', 5),
    ('kill -HUP "$(cat pid)"; sleep 5', 5),
    ('kill -9 "$(cat pid)"', -9),
)
"""Scripts, and the exit status of `promote` that each causes."""


def enable_auth(client: blocking.Client) -> None:
    client.call(m.AuthUserAddRequest(name="root", password="secret"))
    client.call(m.AuthUserGrantRoleRequest(user="root", role="root"))
    client.call(m.AuthEnableRequest())


def set_switch(page: Page, script: str) -> None:
    (page.folder / "switch-clients").write_text(f"#!/bin/sh\n{script}\n")
    (page.folder / "switch-clients").chmod(0o755)


def wait_verified(page: Page, standby_variable: str = "STANDBY") -> None:
    status = page.blocks("Monitoring")[0].replace("STANDBY", standby_variable)
    wait_for(lambda: re.search(r"verified revision: \d", page.run(status)), "a hash check", seconds_max=90, every=0.5)


def wait_source_urls(standby: Server) -> None:
    """`promote --force` needs the source's client URLs. A snapshot of etcd 3.4 lacks them, so they arrive later."""
    request = StandbyRequest(Action.STATUS)
    with blocking.connect([standby.client_url]) as client:

        def known_urls() -> list[str]:
            roster = client.call(request).source_roster
            return [url for member in (roster.members if roster else ()) for url in member.clientURLs]

        wait_for(lambda: known_urls() or None, "the source's client URLs", seconds_max=90)


def wait_error(standby: blocking.Client) -> str:
    request = StandbyRequest(Action.STATUS)
    return wait_for(lambda: standby.call(request).error or None, "an error in the status", seconds_max=90, every=0.5)


def test_kube_apiserver_migrates_from_etcd_and_back_under_load_without_losing_events(page: Page) -> None:
    source = cluster_of("newest-etcd", page.folder / "source", count=3)
    standby = cluster_of("trioetcd", page.folder / "standby", count=3)
    (page.folder / ".venv/bin/etcdutl").symlink_to(program("etcdutl"))
    certificates, (port,) = secure(page, [*source, *standby]), free_ports(1)
    start_gateway = f"trioetcd gateway start --listen-addr 127.0.0.1:{port} --retry-delay 200ms --endpoints "
    api = KubeApiServer([replace(source[0], client_port=port)], certificates, page.folder)
    gateway = page.talk(start_gateway + urls(source))
    with running(*source), ThreadPoolExecutor(WRITERS + 1) as pool, api:
        load = Load(api, pool)
        load.wait_for_progress()
        initializations = api.metric(CACHE_INITIALIZATIONS)
        replicator = create_standby(page, source, standby)
        with running(*standby):
            wait_verified(page)
            set_switch(page, f"kill {gateway.pid}")  # the test restarts it, as a service manager would
            promotion = page.talk(page.blocks("Promoting")[0])
            gateway.wait(120)
            page.talk(start_gateway + urls(standby))
            assert (promotion.wait(120), replicator.wait(60)) == (0, 0)
            for member in source:
                member.kill()
            load.wait_for_progress()
            assert api.metric(CACHE_INITIALIZATIONS) == initializations
        export, restore = page.blocks("Back to etcd", of="MIGRATION.md")
        page.run(export)
        create_members(page, restore, standby, "etcd")
        for member in standby:
            member.use_program(command_of("newest-etcd"))
        with running(*standby):
            load.wait_for_progress()
            load.finish()
    assert load.events == {name: LIFECYCLE for names in load.completed for name in names}


@pytest.mark.parametrize("kind", ["etcd", "newest-etcd"])
def test_promotion_works_over_tls_with_auth_after_failed_attempts(page: Page, kind: str) -> None:
    source = cluster_of(kind, page.folder / "source", count=1, extra=["--bcrypt-cost=4"])
    standby = cluster_of("trioetcd", page.folder / "standby", count=1)
    tls = secure(page, [*source, *standby]).context
    promote, unfence = page.blocks("Promoting")
    with running(*source), blocking.connect([urls(source)], tls=tls, credentials=("root", "secret")) as old:
        with blocking.connect([urls(source)], tls=tls) as setup:
            enable_auth(setup)
        old.call(m.AuthUserAddRequest(name="copier", password="old"))
        old.call(m.AuthUserGrantRoleRequest(user="copier", role="root"))
        page.environment["ETCDCTL_USER"] = "copier:old"
        replicator = create_standby(page, source, standby)
        with running(*standby), blocking.connect([urls(standby)], tls=tls, credentials=("late", "pw")) as new:
            wait_verified(page)
            old.call(m.AuthUserChangePasswordRequest(name="copier", password="new"))
            assert replicator.wait(60) == 2
            assert "authentication failed" in page.run(*page.blocks("Monitoring"))
            del page.environment["ETCDCTL_USER"]
            follow = page.blocks("Creating a standby")[2].strip()
            replicator = page.talk(f"{follow} --user copier:old --source-user copier:new")
            page.environment["ETCDCTL_USER"] = "root:secret"
            page.wait_for(lambda: "error: -" in page.run(*page.blocks("Monitoring")), "the replicator to recover")
            old.put("leased", "v", lease=old.lease_grant(900, lease_id=9).ID)
            old.put("gone", "v")
            deleted = old.delete("gone").header.revision
            if kind == "etcd":
                assert "--allow-unsafe-fence" in page.run(f"! {promote.strip()} 2>&1")
                promote = f"{promote.strip()} --allow-unsafe-fence"
            for script, code in FAILING_SWITCHES:
                set_switch(page, script)
                attempt = page.talk(promote)
                (page.folder / "pid").write_text(str(attempt.pid))
                assert attempt.wait(90) == code
                assert len(old.call(m.AlarmRequest()).alarms) == (code == -9)
            page.run(unfence)
            old.compact(deleted, physical=True)
            old.call(m.AuthUserAddRequest(name="late", password="pw"))
            old.call(m.AuthUserGrantRoleRequest(user="late", role="root"))
            set_switch(page, "true")
            assert f"hashes matched at revision {deleted}" in page.run(promote)
            assert replicator.wait(60) == 0
            assert new.put("k", "v").header.revision == deleted + 1
            lease = new.lease_time_to_live(9, keys=True)
            assert (lease.grantedTTL, lease.keys) == (900, [b"leased"])
            source[0].kill()
            source[0].spawn()
            old.get("k")
            with pytest.raises(EtcdError, match="corrupt"):
                old.put("k", "the fence survives a crash")


def test_upgrading_etcd_makes_its_fence_safe(page: Page) -> None:
    (etcd,) = source = cluster_of("etcd", page.folder / "source", count=1, extra=["--bcrypt-cost=4"])
    standby, promote = cluster_of("trioetcd", page.folder / "standby", count=1), page.blocks("Promoting")[0].strip()
    set_switch(page, "true")
    with running(etcd), blocking.connect([urls(source)]) as anonymous:
        anonymous.put("k", "v")
        enable_auth(anonymous)
        page.environment["ETCDCTL_USER"] = "root:secret"
        replicator = create_standby(page, source, standby)
        with running(*standby):
            wait_verified(page)
            (version,) = re.findall(r"older than ([\d.]+),.* Upgrade the source", page.run(f"! {promote} 2>&1"))
            etcd.stop()
            start_as(etcd, [str(program(f"etcd-{version}"))])
            assert "hashes matched at revision 2" in page.run(promote)
            assert replicator.wait(60) == 0
            with blocking.connect([urls(source)]) as stranger, pytest.raises(EtcdError, match="user name is empty"):
                stranger.call(m.AuthUserChangePasswordRequest(name="root", password="other"))
            assert page.run('trioetcd put k new --prev-kv --endpoints "$STANDBY"') == "OK\nk\nv\n"


@pytest.mark.parametrize(("kind", "remedy"), [("etcd", "stop"), ("trioetcd", "stop"), ("trioetcd", "rejoin")])
def test_the_advice_after_a_promotion_ends_the_stale_reads(page: Page, kind: str, remedy: str) -> None:
    source = cluster_of(kind, page.folder / "source", count=1)
    standby = cluster_of("trioetcd", page.folder / "standby", count=1)
    set_switch(page, "true")
    with running(*source):
        page.run(f"trioetcd put k old --endpoints {urls(source)}")
        create_standby(page, source, standby).kill()
        with running(*standby):
            advice = page.run(page.blocks("Promoting")[0])
            page.run('trioetcd put k new --endpoints "$STANDBY"')
            read = 'trioetcd get k --consistency s --endpoints "$SOURCE"'
            assert page.run(read) == "k\nold\n"
            rejoin, follow, _ = page.blocks("Failing back")
            if kind == "trioetcd":
                assert "a standby was promoted" in page.run('! trioetcd get k --endpoints "$SOURCE" 2>&1')
            else:
                assert page.run('trioetcd get k --endpoints "$SOURCE"') == "k\nold\n"
                assert "If it runs trioetcd" in advice
                assert "etcd cannot be a standby" in page.run(f"! {rejoin.strip()} 2>&1")
                assert "etcd cannot be a standby" in page.run(f"! {follow.strip()} 2>&1")
            if remedy == "stop":
                assert "Stop the source now" in advice
                source[0].stop()
            else:
                assert "make it a standby with `trioetcd standby rejoin`" in advice
                assert "Run `trioetcd standby follow`" in page.run(rejoin)
                page.talk(follow)
                page.wait_for(lambda: page.run(read) == "k\nnew\n", "the new value")
            page.run('! trioetcd get k --endpoints "$SOURCE"')
            assert page.run('trioetcd get k --endpoints "$SOURCE,$STANDBY"') == "k\nnew\n"


def test_a_standby_reports_lag_and_can_be_promoted_after_the_source_is_lost(page: Page) -> None:
    source = cluster_of("etcd", page.folder / "source", count=1)
    standby = cluster_of("trioetcd", page.folder / "standby", count=1, extra=["--enable-ui"])
    with running(*source):
        page.run(f"trioetcd put k v --endpoints {urls(source)}")
        create_standby(page, source, standby)
        with running(*standby), ExitStack() as stack:
            wait_verified(page)
            wait_source_urls(standby[0])
            source[0].kill()
            http = stack.enter_context(Connection(standby[0].address))  # an unused connection would be closed

            def lag() -> float:
                metrics = http.request("GET", "/metrics").body.decode()
                return float(re.findall(r"^trioetcd_standby_lag_seconds (\S+)", metrics, re.MULTILINE)[0])

            wait_for(lambda: 1 < lag() < 600 or None, "the lag to grow", seconds_max=30, every=0.2)
            (member,) = json.loads(http.request("GET", "/ui/overview").body)["members"]
            assert member["overview"]["standby"]["lag_seconds"] > 1
            assert "revision 2. Writes to the source after 2" in page.run(*page.blocks("If the source is lost"))
            status = json.loads(page.run('trioetcd standby status --endpoints "$STANDBY" -w json'))
            assert status == {"state": "promoted", "revision": 1_000_000_002, "promoted_revision": 2}


def test_kube_apiserver_fails_over_and_back_with_tls_and_auth(page: Page) -> None:
    first, second = (cluster_of("trioetcd", page.folder / name, count=1) for name in ("first", "second"))
    certificates, (port,) = secure(page, [*first, *second], user="root"), free_ports(1)
    start_gateway = f"trioetcd gateway start --listen-addr 127.0.0.1:{port} --retry-delay 200ms --endpoints "
    api = KubeApiServer([replace(first[0], client_port=port)], certificates, page.folder)
    gateways = [page.talk(start_gateway + urls(first))]

    def promote(command: str, replicator: subprocess.Popen[str], target: list[Server]) -> None:
        set_switch(page, f"kill {gateways[-1].pid}")  # the test restarts it, as a service manager would
        promotion = page.talk(command)
        gateways[-1].wait(120)
        gateways.append(page.talk(start_gateway + urls(target)))
        assert (promotion.wait(120), replicator.wait(60)) == (0, 0)
        load.wait_for_progress()

    with running(*first):
        with blocking.connect([urls(first)], tls=certificates.context) as setup:
            enable_auth(setup)
        with ThreadPoolExecutor(WRITERS + 1) as pool, api:
            load = Load(api, pool)
            load.wait_for_progress()
            initializations = api.metric(CACHE_INITIALIZATIONS)
            replicator = create_standby(page, first, second)
            with running(*second):
                wait_verified(page)
                promote(page.blocks("Promoting")[0], replicator, second)
                rejoin, follow, promote_back = page.blocks("Failing back")
                assert "is a standby" in page.run(rejoin)
                replicator = page.talk(follow)
                wait_verified(page, "SOURCE")
                promote(promote_back, replicator, first)
            load.wait_for_progress()
            load.finish()
            assert api.metric(CACHE_INITIALIZATIONS) == initializations
    assert load.events == {name: LIFECYCLE for names in load.completed for name in names}


def test_a_second_standby_follows_the_promoted_one(page: Page) -> None:
    source = cluster_of("etcd", page.folder / "source", count=1)
    first, second = (cluster_of("trioetcd", page.folder / name, count=1) for name in ("first", "second"))
    with running(*source):
        page.run(f"trioetcd put k v --endpoints {urls(source)}")
        create_standby(page, source, second)
        (page.folder / "m1.trioetcd").rename(page.folder / "second.trioetcd")
        second[0].command = [*second[0].command, f"--data-dir={page.folder / 'second.trioetcd'}"]
        create_standby(page, source, first).kill()
        page.environment["OTHER"] = urls(second)
        status, (force,) = (
            page.blocks("Monitoring")[0].replace("STANDBY", "OTHER"),
            page.blocks("If the source is lost"),
        )
        with running(*first, *second):
            set_switch(page, "true")
            page.run(page.blocks("Promoting")[0])
            page.wait_for(lambda: "fenced for another standby" in page.run(status), "the fence to be reported")
            assert "add --ignore-fence" in page.run(f"! {force.strip().replace('STANDBY', 'OTHER')} 2>&1")
            page.stop_all()
            page.run('trioetcd put later v --endpoints "$STANDBY"')
            page.talk(*page.blocks("Several standbys"))
            page.wait_for(lambda: "verified revision: 3\nerror: -" in page.run(status), "the new source to be followed")


@pytest.mark.parametrize("command", ["follow", "rejoin"])
def test_an_unfinished_resync_leaves_its_space_to_the_next(page: Page, command: str) -> None:
    source = cluster_of("etcd", page.folder / "source", count=1)
    (member,) = standby = cluster_of("trioetcd", page.folder / "standby", count=1)
    resync = f'trioetcd standby {command} --endpoints "$STANDBY" --source-endpoints "$SOURCE"'
    with small_disk(page.folder / "disk") as disk, running(*source), blocking.connect([urls(source)]) as client:
        create_standby(page, source, standby).kill()
        member.command = [*member.command, f"--data-dir={shutil.move(page.folder / 'm1.trioetcd', disk)}"]
        for number in range(6):
            revision = client.put(f"large/{number}", os.urandom(1 << 20)).header.revision
        client.compact(revision)
        with running(member), blocking.connect([urls(standby)]) as copy:
            session = copy.call(StandbyRequest(Action.CLAIM)).session
            for number in range(40):
                copy.call(StandbyRequest(Action.LOAD, session, number + 1, os.urandom(1 << 20), revision=number))

            def has_space() -> bool:
                with suppress(EtcdError):
                    return bool(copy.call(StandbyRequest(Action.CHECK, bump=7 << 20)))
                return False

            with filled(disk, left_bytes=DATABASE_RESERVE_BYTES + SEGMENT_BYTES):
                page.wait_for(lambda: not has_space(), "the disk to be measured")
                if command == "follow":
                    page.talk(resync)
                else:
                    assert "Then run `trioetcd standby rejoin` again" in page.run(f"! {resync} 2>&1")
                    page.wait_for(has_space, "the disk to be measured")
                    page.run(resync)
                page.wait_for(lambda: bool(copy.get("large/5", serializable=True).kvs), "the resync")


def test_a_standby_upgraded_from_release_0_3_0_keeps_replicating_and_can_resync(page: Page) -> None:
    source, standby, _ = thawed_clusters(page, "0.3.0", "standby_of_etcd")
    (port,) = free_ports(1)
    follow = f"{page.blocks('Creating a standby')[2].strip()} --listen-metrics-urls http://127.0.0.1:{port}"

    def wait_copied(key: str) -> None:
        with blocking.connect([urls(standby)]) as copy:
            page.wait_for(lambda: bool(copy.get(key, serializable=True).kvs), f"{key} to be copied")

    with running(source), blocking.connect([source.client_url]) as client:
        client.put("after the upgrade", "v")
        with running(*standby):
            replicator = page.talk(follow)
            wait_copied("after the upgrade")
            replicator.send_signal(signal.SIGTERM)
            assert replicator.wait(30) == 0
            client.delete("by 0.3.0")
            client.compact(client.put("missed", "v").header.revision, physical=True)
            assert "pass --trust-source" in page.run(f"! {follow} 2>&1")
            page.run('trioetcd snapshot save standby.snap --endpoints "$STANDBY"')
            page.talk(f"{follow} --trust-source")
            wait_copied("missed")
            with Connection(("127.0.0.1", port)) as http:
                page.wait_for(
                    lambda: b"resyncs_total 1.0" in http.request("GET", "/metrics").body, "the resync to be counted"
                )
                assert http.request("GET", "/health").status == 200
            set_switch(page, "true")
            assert "is a standby at revision 6" in page.run(*page.blocks("When replication stops"))
            assert "hashes matched at revision 6" in page.run(page.blocks("Promoting")[0])
        with running(*standby), blocking.connect([urls(standby)]) as promoted:
            assert promoted.lease_time_to_live(9, keys=True).keys == [b"leased"]


async def test_the_dashboard_of_a_standby_shows_its_replication_lag_and_its_keys(page: Page) -> None:
    executable = chromium()
    source = cluster_of("etcd", page.folder / "source", count=1)
    standby = cluster_of("trioetcd", page.folder / "standby", count=1, extra=["--enable-ui"])
    with running(*source):
        page.run(f"trioetcd put k v --endpoints {urls(source)}")
        create_standby(page, source, standby)
        with running(*standby):
            async with browsing(executable, page.folder) as browser:
                await browser.open(f"{urls(standby)}/ui")
                await browser.wait("document.querySelector('#notices').textContent.includes('is a standby')")
                await browser.wait("/Standby lag[0-9.]+ s/.test(document.body.textContent)")
                await browser.click("document.querySelector('nav a[href$=keys]')")
                await browser.wait("document.querySelector('.found')?.textContent === '1 key'")
