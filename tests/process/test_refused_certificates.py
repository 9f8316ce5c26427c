"""Real members whose certificates are refused or revoked, and what `auth enable` leaves open."""

import json
import re
import socket
import ssl
from base64 import b64encode
from contextlib import closing

import pytest
import trustme
from click.testing import CliRunner
from cryptography.hazmat.primitives.serialization import Encoding

from tests.harness.calls import call, make_leader, status, wait_for
from tests.harness.servers import cluster_of, healthy, http_connection, lone_member, running
from tests.net.tls.authority import Authority
from tests.net.tls.handshakes import client_context, revocation_list
from tests.net.tls.kinds import issue
from trioetcd.cli import main

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def until(condition, what):
    wait_for(lambda: condition() or None, what, seconds_max=60, every=0.1)


def ctl(member, *words):
    return CliRunner().invoke(main, [*words, f"--endpoints={member.client_url}", "--command-timeout=30s"])


def request(member, method, path, body="", headers=None):
    with closing(http_connection(member.address, tls=None, seconds_max=30)) as connection:
        connection.request(method, path, body, headers or {})
        return connection.getresponse().status


def peer_flags(pair, prefix="peer"):
    return [f"--{prefix}-cert-file={pair.certificate.path}", f"--{prefix}-key-file={pair.key.path}"]


class Peers:
    """Three members with TLS at their peer ports, and a CRL."""

    def __init__(self, folder):
        self.ca = trustme.CA(key_type=trustme.KeyType.ECDSA)
        self.authority, self.crl = Authority(self.ca, folder), folder / "crl.pem"
        self.members = cluster_of("trioetcd", folder, count=3)
        self.pairs = [self.authority.issue("127.0.0.1", name=one.name) for one in self.members]
        self.revoke()
        ports = "|".join(str(one.peer_port) for one in self.members)
        for member, pair in zip(self.members, self.pairs, strict=True):
            command = [re.sub(rf"http(://127.0.0.1:({ports})\b)", r"https\1", part) for part in member.command]
            trust = [f"--peer-trusted-ca-file={self.authority.file.path}", f"--peer-crl-file={self.crl}"]
            member.command = [*command, *trust, *peer_flags(pair), "--election-timeout=3000"]

    def revoke(self, *pairs):
        write_crl(self.crl, *pairs)


def write_crl(path, *pairs):
    new = path.with_suffix(".new")
    new.write_bytes(revocation_list(*(one.certificate.path for one in pairs)).public_bytes(Encoding.PEM))
    new.rename(path)


def renews(member):
    lease = call(member, "/v3/lease/grant", {"TTL": 60}, seconds_max=30)["ID"]
    return call(member, "/v3/lease/keepalive", {"ID": lease}, seconds_max=30)["result"]["TTL"] == "60"


def test_a_member_that_its_peers_refuse_is_unhealthy_until_the_logged_remedy_is_applied(tmp_path):
    peers = Peers(tmp_path)
    *others, odd = peers.members
    odd.command += peer_flags(issue(peers.ca, peers.authority, "client"), "peer-client")
    with running(*others):
        odd.spawn()
        try:
            until(lambda: request_succeeds(odd, "/health?serializable=true"), "its start")
            until(lambda: "refuse this member" in str(status(odd).get("errors")), "the error in its status")
            assert [request(odd, "GET", path) for path in ("/health", "/readyz", "/livez")] == [503, 503, 200]
            assert "refuse this member's peer certificate" in ctl(odd, "endpoint", "health").output
            assert [ctl(one, "endpoint", "health").exit_code for one in peers.members] == [0, 0, 1]
            assert re.search("lacks the extended key usage serverAuth.*--peer-cert-allowed-cn", odd.log_tail(100))
            for member in peers.members:
                member.stop()
                member.command = [*member.command, "--peer-cert-allowed-cn=m1,m2,m3,client"]
            for member in peers.members:
                member.spawn()
            for member in peers.members:
                member.wait_ready()
            make_leader(others[0], peers.members)
            assert renews(odd)
        finally:
            odd.kill()


def request_succeeds(member, path):
    try:
        return request(member, "GET", path) == 200
    except OSError:  # it is not listening yet
        return False


def test_members_that_all_dial_with_client_certificates_are_healthy(tmp_path):
    peers = Peers(tmp_path)
    flags = peer_flags(issue(peers.ca, peers.authority, "client"), "peer-client")
    for member in peers.members:
        member.command += flags
    with running(*peers.members):
        assert all(renews(one) and not status(one).get("errors") for one in peers.members)


def test_a_follower_that_refuses_everyone_leaves_the_others_healthy(tmp_path):
    peers = Peers(tmp_path)
    *others, odd = peers.members
    odd.command += ["--peer-cert-allowed-cn=nobody"]
    with running(*others):
        odd.spawn()
        try:
            until(lambda: all("expected nobody" in one.log_tail(100) for one in others), "its refusals")
            assert all(healthy(one.address) and renews(one) for one in others)
        finally:
            odd.kill()


def test_a_revoked_member_is_cut_off_in_both_directions(tmp_path):
    peers = Peers(tmp_path)
    *others, revoked = peers.members
    with running(*peers.members):
        make_leader(others[0], peers.members)
        peers.revoke(peers.pairs[2])
        until(lambda: "leader" not in status(revoked), "the loss of its leader")
        call(others[1], "/v3/kv/put", {"key": "YQ=="}, seconds_max=30)
        assert "kvs" not in call(revoked, "/v3/kv/range", {"key": "YQ==", "serializable": True})
        assert all(healthy(one.address) for one in others)


def test_a_revocation_closes_only_the_connections_of_that_certificate(tmp_path):
    authority, crl = Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path), tmp_path / "crl.pem"
    own, revoked, kept = (authority.issue("127.0.0.1", name=name) for name in ("member", "revoked", "kept"))
    write_crl(crl)
    flags = [f"--cert-file={own.certificate.path}", f"--key-file={own.key.path}", f"--client-crl-file={crl}"]
    member = lone_member("trioetcd", tmp_path, extra=[*flags, f"--trusted-ca-file={authority.file.path}"])
    member.command = [part.replace("client-urls=http:", "client-urls=https:") for part in member.command]
    member.tls = client_context(authority, kept)

    def watch(pair) -> ssl.SSLSocket:
        plain = socket.create_connection(member.address, 60)
        secure = client_context(authority, pair).wrap_socket(plain, server_hostname="127.0.0.1")
        body = b'{"create_request": {"key": "YQ=="}}'
        secure.sendall(b"POST /v3/watch HTTP/1.1\r\nHost: m\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
        assert receives(secure, b"created")
        return secure

    def receives(secure, word):
        return any(word in data for data in iter(lambda: secure.recv(4096), b""))

    with running(member), watch(revoked) as lost, watch(kept) as other:
        write_crl(crl, revoked)
        assert not receives(lost, b"events")
        call(member, "/v3/kv/put", {"key": "YQ=="}, seconds_max=30)
        assert receives(other, b"events")


def test_a_leftover_crl_flag_does_not_stop_a_member_without_peer_tls(tmp_path):
    authority = Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path)
    flags = [f"--peer-trusted-ca-file={authority.file.path}", f"--peer-crl-file={tmp_path / 'absent'}"]
    member = lone_member("trioetcd", tmp_path, extra=flags)
    with running(member):
        assert renews(member)


def enable_auth(member):
    assert ctl(member, "user", "add", "root:pw").exit_code == 0
    result = ctl(member, "auth", "enable")
    assert (result.exit_code, result.stdout) == (0, "Authentication Enabled\n")
    return result.stderr.splitlines()


def test_auth_enable_names_what_each_member_leaves_open(tmp_path):
    closed, exposed, with_v2 = members = cluster_of("trioetcd", tmp_path, count=3, extra=["--bcrypt-cost=4"])
    exposed.command += [f"--listen-peer-urls=http://0.0.0.0:{exposed.peer_port}"]
    with_v2.command += ["--enable-v2"]
    root = {"Authorization": "Basic " + b64encode(b"root:pw").decode(), "Content-Type": "application/json"}

    def warnings():
        return ctl(closed, "auth", "enable", "--user=root:pw").stderr.splitlines()

    with running(*members):
        assert request(exposed, "GET", "/debug/unprotected") == 200
        peer, v2 = enable_auth(closed)
        assert request(closed, "GET", "/debug/unprotected") == 400  # no user is named
        assert peer.startswith(f"Warning: member m2: http://0.0.0.0:{exposed.peer_port} requires no peer certificate")
        assert v2.startswith("Warning: member m3: the v2 API")
        assert (
            request(with_v2, "PUT", "/v2/auth/users/root", json.dumps({"user": "root", "password": "pw"}), root) == 201
        )
        assert request(with_v2, "PUT", "/v2/auth/enable") == 200
        assert (request(with_v2, "GET", "/v2/keys/"), warnings()) == (200, [peer, v2])
        (step,) = re.findall(r"(DELETE) (\S+)", v2)
        assert request(with_v2, *step, "", root) == 200
        assert (request(with_v2, "GET", "/v2/keys/"), warnings()) == (401, [peer])
        assert request(with_v2, "GET", "/v2/keys/", "", root) == 200
        exposed.stop()
        (unknown,) = warnings()
        assert unknown.startswith("Warning: member m2: could not be checked")


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
def test_auth_enable_is_quiet_if_the_peer_port_is_local_or_verifies_certificates(tmp_path, host):
    member = lone_member("trioetcd", tmp_path, extra=["--bcrypt-cost=4"])
    if host != "127.0.0.1":
        authority = Authority(trustme.CA(key_type=trustme.KeyType.ECDSA), tmp_path)
        member.command += [f"--listen-peer-urls=https://{host}:{member.peer_port}"]
        member.command += [f"--peer-trusted-ca-file={authority.file.path}", *peer_flags(authority.issue("127.0.0.1"))]
    with running(member):
        assert enable_auth(member) == []
