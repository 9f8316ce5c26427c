"""Hashes with a chosen salt. A member ignores a user's current password, but takes another hash for a change."""

from base64 import b64encode

import bcrypt


def salted_hash(password: str, salt: int) -> str:
    """Return a value for `hashedPassword`."""
    return b64encode(bcrypt.hashpw(password.encode(), b"$2b$04$%021d." % salt)).decode()
