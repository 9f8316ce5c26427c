"""A delay that doubles after each failure."""


class DoublingDelay:
    """Starts at `first_seconds`, and doubles up to `seconds_max`.

    It has no jitter, so it suits a single process that retries. Clients, which fail together, use `client/backoff.py`.
    """

    def __init__(self, first_seconds: float, seconds_max: float) -> None:
        self._first_seconds = self._seconds = first_seconds
        self._seconds_max = seconds_max

    def next_seconds(self) -> float:
        """Return the current delay, and double it for the next call."""
        seconds = self._seconds
        self._seconds = min(2 * seconds, self._seconds_max)
        return seconds

    def reset(self) -> None:
        """Return to the first delay, after a success."""
        self._seconds = self._first_seconds
