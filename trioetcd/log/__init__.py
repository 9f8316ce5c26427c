"""Structured logging, with one line per event.

Loggers are passed to components explicitly; there is no global logger. The format matches etcd's zap output:

    {"level":"info","ts":"2026-11-21T08:58:18.011Z","logger":"raft","msg":"lost leader","term":7}

Fields are keyword arguments, and underscores in their names become dashes, as in etcd. A disabled level costs one no-op
call. Write errors, such as a full disk or a closed pipe, are counted instead of raised, so that they cannot stop the
member.
"""

import atexit
import os
import select
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, MutableMapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol, cast

from trioetcd.config import ConfigError, LogConfig
from trioetcd.config.log_rotation import Rotation
from trioetcd.log.background import BackgroundWriter
from trioetcd.log.files import LogFile
from trioetcd.log.journal import PRIORITIES, Journal
from trioetcd.util import json_text

__all__ = ["LogSink", "Logger", "Throttle", "make_logger", "null_logger", "open_file", "open_sink"]

type _Processor = Callable[[Any, str, MutableMapping[str, Any]], Any]


class Logger(Protocol):
    """The subset of structlog's interface that components use. Methods take a message and keyword fields."""

    def bind(self, **fields: Any) -> Logger:
        """Return a logger that adds these fields to every line."""
        ...

    def debug(self, event: str, **fields: Any) -> Any:
        """Log details for debugging."""

    def info(self, event: str, **fields: Any) -> Any:
        """Log a normal event."""

    def warning(self, event: str, **fields: Any) -> Any:
        """Log a condition that may need an operator's attention."""

    def error(self, event: str, **fields: Any) -> Any:
        """Log a failure."""

    def critical(self, event: str, **fields: Any) -> Any:
        """Log an error that stops the member."""


LEVELS: Final = {"debug": 10, "info": 20, "warn": 30, "error": 40, "panic": 50, "fatal": 50}
_STANDARD_OUTPUTS: Final = {"stdout": 1, "stderr": 2}
JOURNAL: Final = "systemd/journal"
_LEVEL_NAMES: Final = {"warning": "warn", "critical": "fatal", "exception": "error"}


class LogSink:
    """Writes log lines to file descriptors and files. `lost_lines` counts the lines that an output did not get.

    With `buffered`, each output has a `BackgroundWriter`, which counts its losses once it has recovered.
    """

    def __init__(
        self, *, descriptors: Iterable[int] = (), files: Iterable[LogFile] = (), buffered: bool = False
    ) -> None:
        self._descriptors = tuple(descriptors)
        self.files = tuple(files)
        self.lost_lines = 0
        self.loss_log: Logger | None = None
        self._is_buffered = buffered
        self._writers: list[BackgroundWriter] = []
        self._outputs = [self._make_output(partial(_write_all, one)) for one in self._descriptors]
        self._outputs += [self._make_output(file.write) for file in self.files]

    def _make_output(self, write: Callable[[bytes], None]) -> Callable[[bytes], None]:
        if not self._is_buffered:
            return partial(self._write_now, write)
        self._writers.append(writer := BackgroundWriter(write, report_loss=self._report_loss))
        atexit.register(writer.flush)
        return writer.write

    def _write_now(self, write: Callable[[bytes], None], line: bytes) -> None:
        try:
            write(line)
        except OSError:
            self.lost_lines += 1

    def _report_loss(self, count: int) -> None:
        self.lost_lines += count
        if self.loss_log is not None:
            self.loss_log.error("dropped log lines, because an output was blocked or failing", lines=count)

    @property
    def is_terminal(self) -> bool:
        """True if every output is a terminal."""
        return bool(self._descriptors) and not self.files and all(map(os.isatty, self._descriptors))

    def msg(self, line: bytes) -> None:
        """Write a line to each output."""
        for output in self._outputs:
            output(line)

    def critical(self, line: bytes) -> None:
        """Write a line and flush it, because the process may exit without running its exit handlers."""
        self.msg(line)
        self.flush()

    def flush(self) -> None:
        """Wait briefly for buffered lines to be written."""
        for writer in self._writers:
            writer.flush()

    debug = info = warning = error = exception = warn = log = msg
    fatal = critical


class _JournalSink(LogSink):
    """A sink that also writes to the systemd journal, falling back to stderr if that fails."""

    def __init__(
        self, *, journal: Journal, descriptors: Iterable[int], files: Iterable[LogFile], buffered: bool
    ) -> None:
        super().__init__(descriptors=descriptors, files=files, buffered=buffered)
        self._journal = journal
        self._fall_back = self._make_output(partial(_write_all, _STANDARD_OUTPUTS["stderr"]))
        for method, priority in PRIORITIES.items():
            setattr(self, method, partial(self._write, priority=priority))

    def _write(self, line: bytes, *, priority: int) -> None:
        self.msg(line)
        try:
            self._journal.send(line, priority)
        except OSError:
            self._fall_back(line)
        if priority == PRIORITIES["critical"]:
            self.flush()


def _write_all(descriptor: int, line: bytes) -> None:
    while line:
        try:
            line = line[os.write(descriptor, line) :]
        except BlockingIOError:  # another process has made the shared pipe non-blocking
            select.select([], [descriptor], [])


def open_sink(outputs: Iterable[str], *, rotation: Rotation | None = None, buffered: bool = False) -> LogSink:
    """Open a sink. Each output is `stderr`, `stdout`, `systemd/journal`, or the path of a file to append to.

    Servers use `buffered`, so that logging never blocks. Such a sink lasts until the process exits.

    Raises `ConfigError` if a file or the journal cannot be opened.
    """
    outputs = tuple(outputs)
    descriptors = [_STANDARD_OUTPUTS[output] for output in outputs if output in _STANDARD_OUTPUTS]
    paths = [Path(output) for output in outputs if output not in (*_STANDARD_OUTPUTS, JOURNAL)]
    files = [open_file(path, flag="log-outputs", rotation=rotation) for path in paths]
    if JOURNAL not in outputs:
        return LogSink(descriptors=descriptors, files=files, buffered=buffered)
    try:
        journal = Journal()
    except OSError as error:
        raise ConfigError(
            f"--log-outputs={JOURNAL}: cannot connect to the journal ({error.strerror}); use stderr instead"
        ) from error
    return _JournalSink(journal=journal, descriptors=descriptors, files=files, buffered=buffered)


def make_logger(config: LogConfig, *, sink: LogSink, now: Callable[[], datetime] | None = None) -> Logger:
    """Create a logger. `now` returns the UTC time for the `ts` field."""
    import structlog  # noqa: PLC0415 # slow to import, and client commands do not need it

    is_console = config.format == "console" or (config.format == "auto" and sink.is_terminal)
    render = _render_console if is_console else _render_json
    wrapped = structlog.wrap_logger(
        sink,
        processors=[structlog.processors.format_exc_info, _stamp(now or _utc_now), render],
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[config.level]),
        cache_logger_on_first_use=False,
        context_class=dict,
    )
    logger = cast("Logger", wrapped.bind())
    sink.loss_log = logger
    return logger


def null_logger() -> Logger:
    """Return a logger that discards everything."""
    return make_logger(LogConfig(level="fatal"), sink=LogSink(descriptors=()))


class Throttle:
    """Limits a repeated log line to once per interval and key, and counts the suppressed lines.

        if (held_back := throttle.admit(("cluster id", remote))) is not None:
            log.warning("rejected a request from another cluster", remote=remote, held_back=held_back)

    `clock` returns monotonic seconds. Beyond `keys_max` keys, the least recently logged key is evicted, so untrusted
    input cannot exhaust memory.
    """

    def __init__(self, *, interval_seconds: float, clock: Callable[[], float], keys_max: int = 1024) -> None:
        self._interval = interval_seconds
        self._clock = clock
        self._keys_max = keys_max
        self._admitted: OrderedDict[Hashable, tuple[float, int]] = OrderedDict()

    def admit(self, key: Hashable) -> int | None:
        """Return None to suppress the line, or the number of lines suppressed since it was last logged."""
        now = self._clock()
        last, held_back = self._admitted.get(key, (float("-inf"), 0))
        if now - last < self._interval:
            self._admitted[key] = (last, held_back + 1)
            return None
        self._admitted[key] = (now, 0)
        self._admitted.move_to_end(key)
        if len(self._admitted) > self._keys_max:
            self._admitted.popitem(last=False)
        return held_back


def open_file(path: Path, *, flag: str, rotation: Rotation | None = None, follows: bool = False) -> LogFile:
    """Open a log file for appending. On failure, raise a `ConfigError` that names `flag`."""
    try:
        return LogFile(path, rotation=rotation, follows=follows)
    except OSError as error:
        raise ConfigError(f"--{flag}={path} cannot be opened ({error.strerror}); specify a writable file") from error


def _utc_now() -> datetime:
    return datetime.now(UTC)


def _stamp(now: Callable[[], datetime]) -> _Processor:
    """Return a processor that adds the timestamp and applies zap's field order: level, ts, logger, msg, others."""

    def stamp(_sink: Any, method: str, event: MutableMapping[str, Any]) -> MutableMapping[str, Any]:
        ordered: dict[str, Any] = {
            "level": _LEVEL_NAMES.get(method, method),
            "ts": now().isoformat(timespec="milliseconds").replace("+00:00", "Z"),
        }
        if (logger := event.pop("logger", None)) is not None:
            ordered["logger"] = logger
        ordered["msg"] = event.pop("event", "")
        for name, value in event.items():
            ordered[name if "_" not in name else name.replace("_", "-")] = value
        return ordered

    return stamp


def _render_json(_sink: Any, _method: str, event: MutableMapping[str, Any]) -> bytes:
    return _json(event) + b"\n"


def _json(value: Any) -> bytes:
    return json_text.dumps_any(value, _plain)


def _render_console(_sink: Any, _method: str, event: MutableMapping[str, Any]) -> bytes:
    """Render `ts level logger: msg name=value`, followed by any traceback or task tree on separate lines."""
    traceback = event.pop("exception", None) or event.pop("tasks", None)
    head = f"{event.pop('ts')} {event.pop('level'):<5} "
    logger = event.pop("logger", None)
    words = [head + (f"{logger}: " if logger else "") + str(event.pop("msg"))]
    words.extend(f"{name}={_console_value(value)}" for name, value in event.items())
    line = "  ".join(words)
    text = f"{line}\n{traceback}\n" if traceback else f"{line}\n"
    return text.encode("utf-8", "backslashreplace")


def _console_value(value: Any) -> str:
    text = value if isinstance(value, str) else _json(value).decode()
    return text if text and text.isprintable() and not set(text) & set(' "=') else repr(text)


def _plain(value: Any) -> Any:
    """Make a value JSON-serializable: sets become lists, and everything else becomes a string."""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).decode("utf-8", "backslashreplace")
    if isinstance(value, set | frozenset):
        return sorted(value, key=str)
    return str(value)
