"""Run a durable etcd member in a background thread of a synchronous program: `with embed("data") as client`."""

from collections.abc import Generator, Sequence
from contextlib import AbstractContextManager
from os import PathLike

from trioetcd.client import Tls
from trioetcd.client.blocking import Client
from trioetcd.client.bridge.blocking_runner import Runner
from trioetcd.client.bridge.thread import Handle, TrioThread
from trioetcd.client.misuse import needs_with
from trioetcd.client.statements import GeneratorBlock
from trioetcd.embed import member

__all__ = ["embed"]


@needs_with
def embed(
    data_dir: str | PathLike[str],
    *,
    credentials: tuple[str, str] | None = None,
    wait_ready: bool = True,
    join: Sequence[str] = (),
    join_tls: Tls | None = None,
    **settings: object,
) -> AbstractContextManager[Client]:
    """Like `trioetcd.embed.embed`, with a blocking client. If the member fails, the next call raises its error."""

    def run() -> Generator[Client]:
        member.standard_logger()
        thread = TrioThread(name="trioetcd member")
        try:
            runner = Runner(thread, None)
            running = member.embed(
                data_dir, credentials=credentials, wait_ready=wait_ready, join=join, join_tls=join_tls, **settings
            )
            with runner.hold(running, outlives_others=True) as held, Client(runner, Handle(held.entered())) as client:
                yield client
        finally:
            thread.stop()

    return GeneratorBlock(run())
