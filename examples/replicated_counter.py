"""Three processes that issue unique, increasing IDs, with an embedded member each.

Run it as a, b and c:

    python examples/replicated_counter.py a a=http://127.0.0.1:23801,b=http://127.0.0.1:23802,c=http://127.0.0.1:23803

Press Enter to get an ID. Any two processes keep working without the third. Data is stored in NAME.trioetcd.
"""

import sys
import time

from trioetcd.client import DeadlineExceeded, Unavailable
from trioetcd.client.blocking import Client, Transaction
from trioetcd.embed.blocking import embed


def increment(txn: Transaction) -> int:
    value = int(txn.get("counter") or 0) + 1
    txn.put("counter", str(value))
    return value


def next_id(client: Client) -> int:
    while True:
        try:
            return client.within(2).transact(increment)
        except (Unavailable, DeadlineExceeded, TimeoutError) as error:
            # The increment may have been applied. A retry can skip an ID, but never repeats one.
            print("retrying:", error, file=sys.stderr)
            time.sleep(0.2)


def main(name: str, peers: str) -> None:
    with embed(f"{name}.trioetcd", name=name, initial_cluster=peers, auto_compaction_retention="1h") as client:
        for _ in sys.stdin:
            print(next_id(client), flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: replicated_counter.py NAME NAME=URL,NAME=URL,...")
    main(*sys.argv[1:])
