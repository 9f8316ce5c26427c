"""Translates cases to gRPC, as far as it can express them."""

from collections.abc import Mapping
from typing import Any

from tests.conformance.cases import NAMED, Ask, Call, Case, Open, Raw, Send, as_bytes
from tests.conformance.grpc_wire import JsonOnly, encode, metadata_of, method_of


def over_grpc(case: Case) -> Case | None:
    """Drop the requests that gRPC cannot express. Return None if that leaves no steps or an incomplete stream."""
    steps = []
    paths: dict[str, str] = {}
    for step in case.steps:
        match step:
            case Raw():
                continue
            case Call() if step.method != "POST" or not has_messages(step.path, step.headers, step.body):
                continue
            case Open():
                if not has_messages(step.path, step.headers, *step.messages):
                    return None
                paths[step.stream] = step.path
            case Send() if not has_messages(paths[step.stream], {}, step.message):
                return None
        steps.append(step)
    asks = any(isinstance(step, Call | Ask | Open) for step in steps)
    return Case(case.name, tuple(steps)) if asks else None


def has_messages(path: str, headers: Mapping[str, str], *bodies: Any) -> bool:
    """Return whether gRPC can express the request. Saved values are replaced with a dummy number."""
    try:
        rpc = method_of(path)
        metadata_of(headers)
        for body in bodies:
            encode(rpc, NAMED.sub(b"1", b"" if body is None else as_bytes(body)))
    except JsonOnly:
        return False
    return True
