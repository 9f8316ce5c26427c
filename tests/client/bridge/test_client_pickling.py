"""Passing a client to another process, as multiprocessing does unless it forks."""

import asyncio
import multiprocessing
import pickle

import pytest

from trioetcd.client import aio, blocking

ADVICE = "cannot be pickled; call `connect` in the other process"
NOWHERE = "unix:///nonexistent/socket"


def with_parts(client):
    return [client, client.namespace("n/"), client.lock("l"), client.queue("q"), client.election("e"), client.put]


def test_the_blocking_client_and_its_objects_explain_that_they_cannot_be_pickled():
    with blocking.connect(NOWHERE) as client:
        for value in with_parts(client):
            with pytest.raises(TypeError, match=ADVICE):
                pickle.dumps(value)


def test_the_asyncio_client_and_its_objects_do_too():
    async def main():
        async with aio.connect(NOWHERE) as client:
            for value in with_parts(client):
                with pytest.raises(TypeError, match=ADVICE):
                    pickle.dumps(value)

    asyncio.run(main())


@pytest.mark.process
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.skipif("fork" not in multiprocessing.get_all_start_methods(), reason="Windows has no fork")
def test_the_start_method_that_the_error_names_works(etcd):
    with etcd.connect() as client:
        child = multiprocessing.get_context("fork").Process(target=client.put, args=("k", "child"))
        child.start()
        child.join()
        assert (child.exitcode, client.get_value("k")) == (0, b"child")
