import json
import socket
import threading
import time
from contextlib import closing
from http.client import HTTPConnection

import pytest
import uvicorn
from live_config import create_app


@pytest.fixture
def greet(etcd_cluster):
    """Run the service, and return a function that requests a greeting."""
    server = uvicorn.Server(uvicorn.Config(create_app(etcd_cluster.endpoints), ws="none", log_config=None))

    def request():
        with closing(HTTPConnection(*sock.getsockname(), timeout=30)) as connection:
            connection.request("GET", "/greet/world")
            return json.load(connection.getresponse())["message"]

    with socket.create_server(("127.0.0.1", 0)) as sock:
        thread = threading.Thread(target=server.run, args=([sock],))
        thread.start()
        yield request
        server.should_exit = True
        thread.join()


def test_configuration_follows_a_failover_and_survives_an_outage(etcd_cluster, greet):
    assert greet() == "Hello, world!"

    etcd_cluster.kill(0)  # the member that the service is connected to
    with etcd_cluster.connect(etcd_cluster.leader()) as client:
        client.put("config/greeting", "Hi")
    deadline = time.monotonic() + 30
    while greet() != "Hi, world!":
        assert time.monotonic() < deadline
        time.sleep(0.02)

    etcd_cluster.kill(1)
    etcd_cluster.kill(2)
    assert greet() == "Hi, world!"
