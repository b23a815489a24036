"""A lock of kazoo, driven by lines on standard input; one line is answered with one line.

acquire mutex MILLISECONDS: waits so long at most
release mutex
"""

import sys

from kazoo.client import KazooClient
from kazoo.exceptions import LockTimeout

client = KazooClient(hosts=sys.argv[1])
client.start()
# Without this it does not see the nodes of others.
lock = client.Lock(sys.argv[2], extra_lock_patterns=["-lock-"])


def obey(word, _kind, limit="0"):
    if word == "release":
        lock.release()
        return "released"
    try:
        lock.acquire(timeout=float(limit) / 1000)
    except LockTimeout:
        return "refused"
    return "granted"


print("ready", flush=True)
for line in sys.stdin:
    print(obey(*line.split()), flush=True)
