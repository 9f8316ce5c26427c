"""v2 API errors, with etcd's codes and messages."""

from enum import Enum


class V2ErrorKind(Enum):
    """The predefined v2 errors, as (error code, message, HTTP status) tuples."""

    KEY_NOT_FOUND = (100, "Key not found", 404)
    TEST_FAILED = (101, "Compare failed", 412)
    NOT_FILE = (102, "Not a file", 403)
    NOT_DIR = (104, "Not a directory", 400)
    NODE_EXIST = (105, "Key already exists", 412)
    ROOT_READ_ONLY = (107, "Root is read only", 400)
    DIR_NOT_EMPTY = (108, "Directory not empty", 403)
    UNAUTHORIZED = (110, "The request requires user authentication", 401)
    PREV_VALUE_REQUIRED = (201, "PrevValue is Required in POST form", 400)
    TTL_NOT_A_NUMBER = (202, "The given TTL in POST form is not a number", 400)
    INDEX_NOT_A_NUMBER = (203, "The given index in POST form is not a number", 400)
    INVALID_FIELD = (209, "Invalid field", 400)
    INVALID_FORM = (210, "Invalid POST form", 400)
    REFRESH_VALUE = (211, "Value provided on refresh", 400)
    REFRESH_TTL_REQUIRED = (212, "A TTL must be provided on refresh", 400)
    RAFT_INTERNAL = (300, "Raft Internal Error", 500)
    EVENT_INDEX_CLEARED = (401, "The event in requested index is outdated and cleared", 400)


class V2Error(Exception):
    """A v2 API error. `cause` is often a store path. `index` is the store index, or 0 if the store was not reached."""

    def __init__(self, kind: V2ErrorKind, cause: bytes, index: int = 0) -> None:
        super().__init__(kind, cause, index)
        self.kind = kind
        self.cause = cause
        self.index = index
