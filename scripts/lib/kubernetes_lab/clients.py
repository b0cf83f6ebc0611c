"""Clients that write all the time, and remember what was acknowledged."""

import itertools
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from cluster import Failure

# The writers retry themselves, so that every pause is visible.
TIMEOUTS = {"socket_connect_timeout": 0.2, "socket_timeout": 1, "retry": Retry(NoBackoff(), 0)}
INTERVAL_S = 0.02


class Writer(threading.Thread):
    """Adds numbers to a set. A plain client stays with its connection after READONLY, as most do."""

    def __init__(self, key: str, client: redis.Redis) -> None:
        super().__init__(daemon=True)
        self.key, self.client = key, client
        self.acknowledged: list[tuple[int, float]] = []
        self.error = ""
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        for number in itertools.count():
            if self.stopping.wait(INTERVAL_S):
                return
            try:
                self.client.sadd(self.key, number)
                self.acknowledged.append((number, time.monotonic()))
            except (redis.RedisError, OSError) as error:
                self.error = repr(error)

    def check_writes_since(self, since: float) -> None:
        if not self.acknowledged or self.acknowledged[-1][1] < since:
            raise Failure(f"{self.key} cannot write: {self.error}")

    def longest_pause(self, since: float) -> float:
        times = [since, *(at for _, at in self.acknowledged if at > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def take_lost(self) -> list[float]:
        """Returns when the writes that are missing were acknowledged, and forgets them."""
        acknowledged = list(self.acknowledged)
        found = set(map(int, self.client.smembers(self.key)))
        lost = [write for write in acknowledged if write[0] not in found]
        for write in lost:
            self.acknowledged.remove(write)
        return [at for _, at in lost]
