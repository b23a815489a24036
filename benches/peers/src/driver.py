"""Locks of Python. Does what `worker.rs` does: lines of JSON tell it what, and get the answers."""
import json
import random
import sys
import threading
import time

PATIENCE = 20


def redis_py(address, ttl):
    import redis

    client = redis.Redis.from_url(address)
    client.ping()
    return redis.__version__, lambda key: client.lock(
        "redis-py:" + key, timeout=ttl, blocking_timeout=PATIENCE, thread_local=False)


def kazoo(address, ttl):
    import kazoo.client
    import kazoo.version

    client = kazoo.client.KazooClient(hosts=address, timeout=ttl)
    client.start()
    return kazoo.version.__version__, lambda key: client.Lock("/kazoo-" + key.replace(":", "-"))


def tell(what):
    print(json.dumps(what), flush=True)


class Turn:
    def __init__(self, work):
        self.work, self.inside, self.waits, self.shares = work, {}, [], []
        self.cycles = self.failed = self.lost = self.overlaps = 0
        # Who had a key last, and until when: for keys that go from hand to hand.
        self.holder = self.left = None
        self.changed = threading.Condition()

    def hold(self, task, place, since):
        now, work = time.perf_counter(), self.work
        with self.changed:
            inside = self.inside.setdefault(place, set())
            self.overlaps += bool(inside)
            inside.add(task)
            since = self.left if work["handover"] else since
            if since:
                self.waits.append(int((now - since) * 1e6))
            self.cycles += 1
            self.holder = task
            self.changed.notify_all()
        if work["report_events"]:
            tell({"at": time.time(), "fence": None})
        if work["hold"]:
            time.sleep(work["hold"] + random.random() / 1e3)
        if work["report_events"]:
            tell({"at": time.time(), "fence": None})
        with self.changed:
            inside.remove(task)
        self.left = time.perf_counter()

    def run(self, lock, task, place, until):
        work, cycles, since = self.work, 0, time.perf_counter()
        while cycles < work["cycles"] if work["cycles"] else time.perf_counter() < until:
            if work["handover"]:
                with self.changed:
                    self.changed.wait_for(lambda: self.holder != task)
            if not lock.acquire():
                self.failed += 1
                continue
            self.hold(task, place, since)
            cycles += 1
            try:
                lock.release()
            except Exception:
                self.lost += 1
            since = time.perf_counter()
        self.shares.append(cycles)


def main():
    kind, address, ttl = sys.argv[1:]
    connect = {"redis-py": redis_py, "kazoo": kazoo}[kind]
    version, lock = connect(address, int(ttl))
    clients = [lock]
    print(version, flush=True)
    locks = {}
    for line in sys.stdin:
        work = json.loads(line)
        while work["separate_clients"] and len(clients) < work["tasks"]:
            clients.append(connect(address, int(ttl))[1])
        turn, threads, start = Turn(work), [], time.perf_counter()
        for task in range(work["tasks"]):
            place = "common" if work["contended"] else f"own:{work['first'] + task}"
            lock = clients[task if work["separate_clients"] else 0]
            index = (lock, task, place)
            mine = locks.get(index) or locks.setdefault(index, lock(place))
            args = (mine, task, place, start + work["seconds"])
            threads.append(threading.Thread(target=turn.run, args=args))
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        tell({"cycles": turn.cycles, "failed": turn.failed, "lost": turn.lost,
              "seconds": time.perf_counter() - start, "waits": turn.waits,
              "overlaps": turn.overlaps, "disorders": 0, "shares": turn.shares})


main()
