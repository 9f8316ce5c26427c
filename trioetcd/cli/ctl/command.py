"""Turns an async function into a client command with a connection, a timeout and exit codes.

    @connected
    async def put(call: Call, key: str, value: str) -> None: ...

Errors are printed to stderr as `Error: TEXT`, with the exit codes in `exits.py`.
"""

import shutil
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from functools import partial, wraps
from math import inf
from random import Random
from typing import Any, Final

import click
import trio

from trioetcd.api.errors import Code
from trioetcd.cli.ctl.exits import Exit, Refusal
from trioetcd.cli.ctl.output.display import Display
from trioetcd.cli.ctl.settings import OPTIONS, Settings, take_settings
from trioetcd.cli.process.interrupts import raise_if_interrupted, run_interruptibly
from trioetcd.cli.process.streams import complete_output
from trioetcd.client import AuthFailed, Client, DeadlineExceeded, EtcdError, Unavailable
from trioetcd.client.client import open_channel
from trioetcd.client.errors import FailedPrecondition
from trioetcd.tools.errors import InvalidInput, ToolFailed
from trioetcd.util.error_groups import first_error
from trioetcd.util.terminal import escape_text

EXPOSES_LOGIN: Final = "using {0} would send the login without TLS; to allow that, add it to --endpoints"
_MARGIN_SECONDS: Final = 0.2
"""Lets the client's own timeout fire first, because its error is more specific."""
_CAUSE_SECONDS: Final = 1.0
_PLAIN_FAILURE: Final[tuple[str, Exit]] = ("{}", Exit.ERROR)


class Invocation:
    """The context passed to every client command: its settings, client and output."""

    def __init__(self, *, settings: Settings, client: Client, display: Display) -> None:
        self.settings = settings
        self.client = client
        self.display = display
        self.deadline = trio.CancelScope()
        """The cancel scope that enforces --command-timeout."""
        self._failure = _PLAIN_FAILURE

    def lift_timeout(self) -> None:
        """Let a long-running command outlast --command-timeout, as in etcdctl. It still limits each call's retries."""
        self.deadline.deadline = inf

    @contextmanager
    def failing_as(self, template: str = "{}", *, code: Exit = Exit.ERROR) -> Iterator[None]:
        """Report a failed call or a timeout in the block with etcdctl's wording and exit code for that step."""
        self._failure = template, code
        yield  # an exception leaves the setting in place, for `refusal`
        self._failure = _PLAIN_FAILURE

    def refusal(self, reason: str) -> Refusal:
        template, code = self._failure
        return Refusal(template.format(reason), code)

    @contextmanager
    def outside_timeout(self) -> Iterator[None]:
        """Pause the command timeout, for example while waiting for user input."""
        began_at = trio.current_time()
        before, self.deadline.deadline = self.deadline.deadline, inf
        try:
            yield
        finally:
            self.deadline.deadline = before + trio.current_time() - began_at
        raise_if_interrupted()

    @asynccontextmanager
    async def at(self, endpoint: str, *, retries: bool = True) -> AsyncIterator[Client]:
        """Open a client for a single endpoint. Raises `EtcdError` if that would expose the login."""
        if self.settings.exposes_login(endpoint):
            raise FailedPrecondition(Code.FAILED_PRECONDITION, EXPOSES_LOGIN.format(endpoint))
        async with open_client(self.settings, [endpoint], retries=retries) as client:
            yield client

    async def query[T](self, endpoint: str, fetch: Callable[[Client], Awaitable[T]], *, seconds: float | None) -> T:
        """Call a single endpoint with a timeout of its own, so that it cannot use up the time of the others.

        Raises `EtcdError`, also for a timeout.
        """
        async with self.at(endpoint) as client:
            if seconds is None:
                return await fetch(client)
            with trio.move_on_after(seconds + _MARGIN_SECONDS):
                return await fetch(client)
            reason = await timeout_reason(client, replace(self.settings, endpoints=(endpoint,)), seconds)
        raise DeadlineExceeded(Code.DEADLINE_EXCEEDED, reason)


@asynccontextmanager
async def open_client(settings: Settings, endpoints: Sequence[str], *, retries: bool = True) -> AsyncIterator[Client]:
    """Open a client for `endpoints` with the global connection options."""
    random = Random()  # noqa: S311 # not used for security
    async with open_channel(
        endpoints,
        credentials=settings.credentials,
        tls=settings.tls,
        dial_seconds=settings.dial_seconds,
        retry_seconds=settings.short_command_seconds if retries else 0,
        random=random,
        use_proxy=settings.uses_proxy,
    ) as channel:
        yield Client(channel=channel.with_token(settings.token) if settings.token else channel, random=random)


async def with_discovered(settings: Settings) -> Settings:
    """Replace the endpoints with those in SRV records. Certificates are verified later, when the client connects."""
    from trioetcd.config import StartRefused  # noqa: PLC0415
    from trioetcd.config.discovery import SrvDiscovery  # noqa: PLC0415
    from trioetcd.log import null_logger  # noqa: PLC0415
    from trioetcd.startup.discovery import endpoints as discovery  # noqa: PLC0415 # rarely needed

    assert settings.srv is not None
    try:
        records = await discovery.discover_endpoints(
            SrvDiscovery(*settings.srv), authorities=None, is_insecure=True, log=null_logger()
        )
    except StartRefused as error:
        raise Refusal(str(error)) from error
    endpoints = tuple(str(one.url) for one in records if settings.takes_insecure_srv or one.url.is_secure)
    if not endpoints:
        raise Refusal(
            f"--discovery-srv={settings.srv[0]} found no member with TLS; --insecure-discovery=true allows plaintext"
        )
    return replace(settings, endpoints=endpoints)


def connected(
    function: Callable[..., Awaitable[None]], *, has_deadline: bool = True, needs_reader: bool = False
) -> Callable[..., None]:
    """Wrap an async function as a click callback with the global options.

    `has_deadline` sets a default timeout. With `needs_reader`, a closed pipe is an error, because work remains.
    """

    @wraps(function)
    def run(**arguments: Any) -> None:
        try:
            settings = take_settings(arguments)
            seconds = settings.command_seconds
            if seconds is None:
                seconds = Settings.COMMAND_SECONDS if has_deadline else inf
            with complete_output():
                try:
                    run_interruptibly(partial(_run, settings, seconds, partial(function, **arguments)))
                except BaseExceptionGroup as group:  # from a command that runs several tasks
                    raise first_error(group) from None
        except Refusal as refusal:
            _end(str(refusal), refusal.code)
        except ToolFailed as error:
            _end(str(error), Exit.INVALID_INPUT if isinstance(error, InvalidInput) else Exit.ERROR)
        except AuthFailed as error:
            _end(error.message, Exit.BAD_CONNECTION)
        except EtcdError as error:
            _end(error.message, Exit.ERROR)
        except (ValueError, TypeError) as error:  # the client rejected an argument, such as an endpoint
            _end(str(error), Exit.BAD_ARGUMENTS)
        except KeyboardInterrupt:
            if has_deadline:
                _end("interrupted", Exit.INTERRUPTED)
            sys.exit(Exit.INTERRUPTED)  # Ctrl-C is the normal way to stop these commands
        except BrokenPipeError:
            if needs_reader:
                _end("the output was closed before the command had finished", Exit.IO)
            sys.stderr.close()
            sys.exit(0)  # `| head` is not an error
        except OSError as error:
            _end(str(error), Exit.IO)

    run.__click_params__ = [*getattr(function, "__click_params__", []), *reversed(OPTIONS)]  # type: ignore[attr-defined] # click keeps them there
    return run


unbounded = partial(connected, has_deadline=False, needs_reader=True)
"""Like `connected`, without a default timeout. An explicit one applies unless the command calls `lift_timeout`."""
printing = partial(unbounded, needs_reader=False)
"""Like `unbounded`, for a command that the reader of its output may end at any time, as `head` does."""


async def _run(settings: Settings, seconds: float, function: Callable[[Invocation], Awaitable[None]]) -> None:
    columns = shutil.get_terminal_size().columns if settings.is_write_out_default and sys.stdout.isatty() else 0
    display = Display(settings.write_out, is_hex=settings.is_hex, terminal_columns=columns)
    if settings.srv is not None:
        settings = await with_discovered(settings)
    async with open_client(settings, settings.endpoints) as client:
        call = Invocation(settings=settings, client=client, display=display)
        call.deadline.deadline = trio.current_time() + seconds + _MARGIN_SECONDS
        try:
            with call.deadline:
                await function(call)
        except AuthFailed:
            raise  # it has the same exit code in every command
        except EtcdError as error:
            raise call.refusal(error.message) from error
        if call.deadline.cancelled_caught:
            raise call.refusal(await timeout_reason(client, settings, seconds))


async def timeout_reason(client: Client, settings: Settings, seconds: float) -> str:
    # This comes first, because a member that refuses the command may report its status, which clears its last error.
    failures = client._channel.describe_endpoints(failed_only=True)  # noqa: SLF001 # not in the public API
    cause = await _cause(client, settings) or failures
    return f"no response within {seconds:g}s (--command-timeout)" + (f": {cause}" if cause else "")


async def _cause(client: Client, settings: Settings) -> str:
    """Return the likely cause of a timeout: a failed connection, a learner, or a cluster without a leader."""
    with trio.move_on_after(_CAUSE_SECONDS):
        try:
            # The deadline may have interrupted a retry, so one attempt without retries recovers the connection error.
            async with open_client(settings.without_login(), settings.endpoints, retries=False) as probe:
                await probe.status()
        except EtcdError as error:
            if isinstance(error, Unavailable):
                return error.message
        try:
            status = await client.status()
        except EtcdError:
            return ""
        if status.isLearner:
            return "the endpoint is a learner, which serves only status and serializable reads; use a voter"
        if not status.leader:
            return "the cluster has no leader; a majority of its members must be running and connected"
    return ""


def _end(message: str, code: int) -> None:
    click.echo(click.style("Error:", fg="red", bold=True) + f" {escape_text(message)}", err=True)
    sys.exit(code)
