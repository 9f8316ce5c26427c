"""Reads a password that is about to be set. The errors start with `origin`, and never contain the password."""

from pathlib import Path
from typing import Final

from trioetcd.config.errors import ConfigError, unreadable
from trioetcd.config.text_files import decode_text

PASSWORD_BYTES_MAX: Final = 72
"""bcrypt ignores the rest of a longer password, so servers refuse it."""
_FILE_BYTES_MAX: Final = 1024
"""Enough for any password in any encoding. It keeps a wrong path, such as a device, from filling the memory."""
_TOO_LONG: Final = f"has a password of more than {PASSWORD_BYTES_MAX} bytes, which is the limit of bcrypt"


def read_password_file(path: Path, origin: str) -> str:
    """Return the content without a byte order mark and final line endings. Raises `ConfigError`."""
    try:
        with path.open("rb") as file:
            content = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError(unreadable(origin, path, error)) from error
    if len(content) > _FILE_BYTES_MAX:
        raise ConfigError(f"{origin} {_TOO_LONG}")
    password = decode_text(content, origin).rstrip("\r\n")
    if "\n" in password or "\r" in password:
        raise ConfigError(f"{origin} has more than one line; it must contain only the password")
    return checked_password(password, origin)


def checked_password(password: str, origin: str) -> str:
    """Return the password, or raise `ConfigError` if nobody could log in with it."""
    try:
        size = len(password.encode())
    except UnicodeEncodeError:  # an environment variable can hold any bytes
        raise ConfigError(f"{origin} is not valid UTF-8") from None
    if not size:
        raise ConfigError(f"{origin} is empty; it must contain the password")
    if size > PASSWORD_BYTES_MAX:
        raise ConfigError(f"{origin} {_TOO_LONG}")
    return password
