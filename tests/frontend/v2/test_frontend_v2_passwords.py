"""The v2 API reports a password that cannot be hashed."""

import json
from contextlib import closing
from http.client import HTTPConnection

from trioetcd.testing.server import MemoryServer


def test_a_password_that_is_too_long_is_rejected_with_the_reason() -> None:
    with MemoryServer(enable_v2=True) as server, closing(HTTPConnection(server.host, server.port)) as connection:

        def put(password: str) -> tuple[int, str | None]:
            connection.request("PUT", "/v2/auth/users/ann", json.dumps({"user": "ann", "password": password}))
            response = connection.getresponse()
            return response.status, json.load(response).get("message")

        refusal = (400, "bcrypt: password length exceeds 72 bytes")
        assert [put("x" * 73), put("x" * 72), put("y" * 73)] == [refusal, (201, None), refusal]
