"""Dictionaries that forget their oldest keys."""


def put_bounded[K, V](entries: dict[K, V], key: K, value: V, size_max: int) -> None:
    """Store a value as the newest entry, and drop the oldest one if there are more than `size_max`."""
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > size_max:
        del entries[next(iter(entries))]
