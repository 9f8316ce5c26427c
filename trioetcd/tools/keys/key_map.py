"""Converts a nested YAML or JSON mapping to keys, for `import --format map`."""

from trioetcd.tools.documents import EXPANDED_BYTES_MAX, Document, Value
from trioetcd.tools.keys.lines import KeyLine
from trioetcd.util.terminal import quote_key


class KeyMap:
    """The keys of a document. Raises `InvalidInput`, which names the line."""

    def __init__(self, document: Document, prefix: bytes) -> None:
        self.document = document
        self.keys: dict[bytes, KeyLine] = {}
        self.blanks: dict[bytes, Value] = {}
        """The keys whose empty value stands for `{}`, `[]` or nothing, as opposed to `""`."""
        self.lists: list[bytes] = []
        """The paths of the lists that are in no other list."""
        self._lines: dict[bytes, int] = {}
        self._size = 0

        root = document.root
        if not isinstance(root.data, dict | None):
            raise document.error(root.line, f"--format map needs a YAML or JSON mapping, but the file is {root.kind}")
        for name, value in (root.data or {}).items():
            self._walk(join(prefix, name) if prefix else name, value, is_in_list=False)

    def _walk(self, key: bytes, value: Value, *, is_in_list: bool) -> None:
        data = value.data
        if isinstance(data, list):
            if not is_in_list:
                self.lists.append(key)
            data, is_in_list = {b"%d" % number: item for number, item in enumerate(data)}, True
        if isinstance(data, dict) and data:
            for name, below in data.items():
                self._walk(join(key, name), below, is_in_list=is_in_list)
            return
        self._add(key, value)

    def _add(self, key: bytes, value: Value) -> None:
        error = self.document.error
        if value.data is None and not value.is_omitted:
            remedy = 'write "" for an empty value, or "null" for that word'
            raise error(value.line, f"the value of {quote_key(key)} is null; {remedy}")
        if not key:
            raise error(value.line, "the key is empty")
        if key in self._lines:
            raise error(value.line, f"{quote_key(key)} is already in line {self._lines[key]}; remove one")
        if not isinstance(data := value.data, bytes):
            self.blanks[key], data = value, b""
        self._size += len(key) + len(data)
        if self._size > EXPANDED_BYTES_MAX:  # each key repeats the names above it
            raise error(value.line, f"the keys and values exceed the limit of {EXPANDED_BYTES_MAX >> 20} MiB")
        self._lines[key] = value.line
        self.keys[key] = KeyLine(key, data, 0)


def join(path: bytes, name: bytes = b"") -> bytes:
    """Join with one slash, which either side may already have."""
    return path.removesuffix(b"/") + b"/" + name.removeprefix(b"/")
