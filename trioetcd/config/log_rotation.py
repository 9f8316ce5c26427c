"""Log rotation settings."""

from typing import Any, Final, NamedTuple

from trioetcd.config.errors import ConfigError
from trioetcd.util import json_text

_SIZE_DEFAULT_MB: Final = 100


class Rotation(NamedTuple):
    """The fields of etcd's `--log-rotation-config-json`."""

    maxsize: int = _SIZE_DEFAULT_MB
    """The size in MB at which a file is rotated; 0 means 100."""
    maxage: int = 0
    """The number of days to keep rotated files; 0 means no limit."""
    maxbackups: int = 0
    """The number of rotated files to keep; 0 means no limit."""
    localtime: bool = False
    """Whether file names use local time instead of UTC."""
    compress: bool = False

    @property
    def size_mb(self) -> int:
        """`maxsize` with the default applied."""
        return self.maxsize or _SIZE_DEFAULT_MB


def parse_rotation(text: str) -> Rotation:
    """Parse `--log-rotation-config-json`. Raises `ConfigError` if it is invalid."""
    try:
        settings: Any = json_text.loads(text or "{}")
    except ValueError as error:
        raise ConfigError(f"--log-rotation-config-json={text} is not valid JSON: {error}") from error
    if not isinstance(settings, dict):
        raise ConfigError(f'--log-rotation-config-json={text} is not a JSON object such as {{"maxsize": 100}}')
    settings = {name.lower(): value for name, value in settings.items()}  # Go ignores the case of keys
    defaults = Rotation()._asdict()
    for name, value in settings.items():
        if name not in defaults:
            raise ConfigError(f"--log-rotation-config-json has no key {name!r}; expected {', '.join(defaults)}")
        kind = type(defaults[name])
        if type(value) is not kind or (kind is int and value < 0):
            expected = "a non-negative integer" if kind is int else "true or false"
            raise ConfigError(f"--log-rotation-config-json: {name} is {value!r}; expected {expected}")
    return Rotation(**settings)
