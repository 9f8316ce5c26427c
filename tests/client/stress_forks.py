"""A forking server for the stress test: `python -m tests.client.stress_forks SEED ENDPOINT...`.

Until its input is closed, it forks children while another thread is using the client. Each child checks the inherited
mirror, increments the counter under a lock object that it has inherited, and closes the client with a lock held. The
program prints one line per child.
"""

import os
import select
import signal
import sys
import threading
import time
import traceback
from contextlib import suppress
from random import Random

from tests.client import stress
from trioetcd.client import LockTimeout, blocking, put_op


def run_child(root: blocking.Client, mirror: blocking.Mirror, lock: blocking.NamedLock, random: Random) -> str:
    signal.alarm(int(4 * (stress.OPERATION_SECONDS + stress.OVERRUN_SECONDS_MAX)))  # a hung child fails the test
    client, outcome = root.within(stress.OPERATION_SECONDS), "failed"
    contents = mirror.snapshot()
    assert sum(int(contents[key]) for key in stress.ACCOUNTS) == stress.BALANCE * len(stress.ACCOUNTS)
    with root, suppress(*stress.OUTAGES, LockTimeout):
        with lock:
            value = int(client.get_value(stress.COUNTER))
            client.txn(compare=[lock.guard], success=[put_op(stress.COUNTER, str(value + 1))])
        outcome = "succeeded"
        client.within(random.uniform(0, 0.05)).lock("lock", ttl=stress.TTL).acquire()
    return outcome


def main(seed: str, *endpoints: str) -> None:
    random, must_stop = Random(seed), threading.Event()

    def keep_busy() -> None:
        while not must_stop.is_set():
            with suppress(*stress.OUTAGES):
                client.get(stress.COUNTER)
            dict(mirror)
            time.sleep(0.02)

    with blocking.connect(endpoints) as root, root.mirror("data/", prefix=True) as mirror:
        client = root.within(stress.OPERATION_SECONDS)
        lock = client.lock("lock", ttl=stress.TTL)
        assert root.lock("held by the parent", ttl=stress.SHUTDOWN_TTL).acquire()
        (busy := threading.Thread(target=keep_busy, daemon=True)).start()
        while not select.select([sys.stdin], [], [], random.uniform(0.1, 0.5))[0]:
            if (pid := os.fork()) == 0:
                try:
                    os.write(1, f"{run_child(root, mirror, lock, random)}\n".encode())
                    os._exit(0)
                finally:
                    traceback.print_exc()
                    os._exit(1)
            assert os.waitpid(pid, 0)[1] == 0
        must_stop.set()
        busy.join()
        assert root.lock("held by the parent").locked(), "a child released its parent's lock"


if __name__ == "__main__":
    main(*sys.argv[1:])
