"""Calls a service method without a front end."""

from functools import partial

from trioetcd.frontend.keep_alive_call import renew_once
from trioetcd.node.methods import Batched


def method_of(services, rpc):
    """Return the method of an RPC. That of LeaseKeepAlive takes one request, and returns its response."""
    method = services.method(rpc)
    return partial(renew_once, method) if isinstance(method, Batched) else method
