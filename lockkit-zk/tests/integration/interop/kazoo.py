"""Drives kazoo locks. Reads one command per line from standard input and prints one response.

Commands: "acquire mutex TIMEOUT_MS", "release mutex", and "path PATH", which selects the lock.
"""

import sys

from kazoo.client import KazooClient
from kazoo.exceptions import LockTimeout

client = KazooClient(hosts=sys.argv[1])
client.start()


def lock_at(path):
    # Without this pattern, kazoo ignores the nodes of other libraries.
    return client.Lock(path, extra_lock_patterns=["-lock-"])


lock = lock_at(sys.argv[2])
print("ready", flush=True)
for line in sys.stdin.buffer:
    command, argument = line.decode().rstrip("\n").split(" ", 1)
    if command == "path":
        lock = lock_at(argument)
        response = "ready"
    elif command == "release":
        lock.release()
        response = "released"
    else:
        try:
            lock.acquire(timeout=float(argument.split()[1]) / 1000)
            response = "granted"
        except LockTimeout:
            response = "refused"
    print(response, flush=True)
