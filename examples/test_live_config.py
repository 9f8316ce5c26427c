import json
import socket
import threading
import time
from contextlib import closing
from http.client import HTTPConnection

import pytest
import uvicorn
from live_config import Config, app


@pytest.fixture
def http(etcd_cluster, monkeypatch):
    """Run the service, and return a function that sends it a request."""
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", ",".join(etcd_cluster.endpoints))
    server = uvicorn.Server(uvicorn.Config(app, ws="none", log_config=None))

    def request(method="GET", path="/greet/world"):
        with closing(HTTPConnection(*sock.getsockname(), timeout=30)) as connection:
            connection.request(method, path)
            return json.load(connection.getresponse())

    with socket.create_server(("127.0.0.1", 0)) as sock:
        thread = threading.Thread(target=server.run, args=([sock],))
        thread.start()
        yield request
        server.should_exit = True
        thread.join()


def test_configuration_follows_a_failover_and_survives_an_outage(etcd_cluster, http):
    assert http() == "Hello, world!"
    http("PUT", "/greeting/Hey")
    assert http() == "Hey, world!"

    etcd_cluster.kill(0)  # the member that the service is connected to
    with etcd_cluster.connect(etcd_cluster.leader()) as client:
        client.put("config", Config("Hi"))
    deadline = time.monotonic() + 30
    while http() != "Hi, world!":
        assert time.monotonic() < deadline
        time.sleep(0.02)

    etcd_cluster.kill(1)
    etcd_cluster.kill(2)
    assert http() == "Hi, world!"


def test_a_misspelled_field_keeps_the_previous_configuration(etcd_cluster, http):
    http("PUT", "/greeting/Hey")
    with etcd_cluster.connect() as client:
        client.put("config", {"greting": "Hi"})
    deadline = time.monotonic() + 30
    while "config" not in app.state.mirror.errors:
        assert http() == "Hey, world!"
        assert time.monotonic() < deadline
    assert http() == "Hey, world!"
