"""Runs blocking blocks while a signal handler raises at random times: `signal_storm.py ENDPOINT COUNT SEED`.

It imports only the client, so that it also runs on a Python without the LevelDB binding. The exceptions are kept, as
in a notebook, and the cycle collector is off, so no block ends merely because it was freed.
"""
# ruff: noqa: T201

import gc
import json
import signal
import sys
import time
from collections import Counter
from random import Random

from trioetcd.client import version_of
from trioetcd.client.blocking import connect

PATIENCE_SECONDS = 30


class SoftTimeLimit(Exception):
    """Like Celery's, it is an ordinary exception."""


class Storm:
    def __init__(self, client, seed):
        self.random = Random(seed)
        self.stage = None
        self.errors = []
        self.hits = Counter()
        self.seconds = 0.005  # follows the duration of a block, so that signals reach every stage on any machine
        self._client = client
        self._lock = client.lock("storm/shared", ttl=3600)
        self._semaphore = client.semaphore("storm/slots", 2, ttl=3600)
        self._queue = client.queue("jobs")

    def handle(self, *_):
        self._queue.shutdown()
        if (stage := self.stage) is not None:
            self.stage = None
            self.hits[stage] += 1
            raise self.random.choice([KeyboardInterrupt, SoftTimeLimit])

    def _claim(self):
        """The previous signal has shut down the previous object."""
        self._queue = self._client.queue("storm/jobs")
        self._queue.put("job", compare=[version_of("storm/jobs/", prefix=True) == 0])
        return self._queue.claim(ttl=3600)

    def run_block(self):
        client, random = self._client, self.random
        block = random.choice(
            [
                lambda: self._lock,
                lambda: self._semaphore,
                self._claim,
                lambda: client.write_lock("storm/rw", ttl=3600),
                lambda: client.election("storm/election").campaign(ttl=3600),
                lambda: client.register("storm/service", ttl=3600),
            ]
        )()
        ends_in_c = random.random() < 0.2
        try:
            self.stage = "entry"
            if not ends_in_c:
                signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-6, self.seconds))
            with block:
                self.stage = "exit"
                if ends_in_c:
                    signal.setitimer(signal.ITIMER_REAL, 1e-4)
                    _ = -1 in LONG  # an operator checks for no signals, so the handler runs as `__exit__` begins
            self.stage = None
            self.seconds *= 0.9
        except (KeyboardInterrupt, SoftTimeLimit) as error:
            self.errors.append(error)
            self.seconds *= 1 if ends_in_c else 1.02
        signal.setitimer(signal.ITIMER_REAL, 0)

    def leftovers(self):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while (keys := self._held_keys()) and time.monotonic() < deadline:
            time.sleep(0.001)
        return keys + [repr(one) for one in (self._lock, self._semaphore) if one.state != "free"]

    def _held_keys(self):
        """An interrupted job stays in its queue, with its counter."""
        keys = [pair.key.decode() for pair in self._client.get("storm/", prefix=True).kvs]
        return [key for key in keys if not key.startswith(("storm/jobs/", "storm/__jobs/~"))]


LONG = [0] * 50_000


def main(endpoint, count, seed):
    gc.disable()
    with connect(endpoint) as client:
        storm, blocks, left = Storm(client, seed), 0, []
        signal.signal(signal.SIGALRM, storm.handle)
        while blocks < count and not left:
            storm.run_block()
            blocks, left = blocks + 1, storm.leftovers()
        print(json.dumps({"blocks": blocks, "left": left, "hits": storm.hits}))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
