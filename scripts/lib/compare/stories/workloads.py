"""The applications of the stories: what they write, and how they count lost writes."""

import random
import time
from collections.abc import Callable
from typing import Any

from stories.client import Client, Command
from stories.instance import LOADING_REPLY_BYTES, Instance


class Workload:
    """Each request also adds its number to the set `ledger`, which shows at the end which ones were lost."""

    def __init__(self) -> None:
        self.acknowledged: set[int] = set()

    def populate(self, primary: Instance) -> None:
        """Writes the initial data."""

    def commands(self, number: int) -> list[Command]:
        raise NotImplementedError

    def request(self, number: int) -> list[Command]:
        return [*self.commands(number), ("SADD", "ledger", number)]

    def start(self, find_primary: Callable[[], int | None]) -> list[Client]:
        """Starts the clients. The first one is the writer, whose downtime is measured."""
        return [Client(find_primary, self.request, self.acknowledge)]

    def acknowledge(self, number: int, _replies: list[Any]) -> None:
        self.acknowledged.add(number)

    def write_off(self) -> None:
        """Excludes the writes so far from the count, after a story has deleted every copy of them."""
        self.acknowledged.clear()

    def lost(self, primary: Instance) -> int:
        return len(self.acknowledged - set(map(int, primary.call("SMEMBERS", "ledger"))))


class Records(Workload):
    """Updates a constant number of keys."""

    KEYS = 800

    def populate(self, primary: Instance) -> None:
        primary.fill("record", self.KEYS)

    def commands(self, number: int) -> list[Command]:
        return [("SET", f"record:{number % self.KEYS}", number)]


class Documents(Workload):
    """Updates one key beside a constant set of large ones, for stories with a slow load.

    A loading server replies only after it has read a number of bytes. These values are larger than that and do not compress, so it
    replies after every key, about as often as a server that loads gigabytes."""

    KEYS = 1000

    def populate(self, primary: Instance) -> None:
        for start in range(0, self.KEYS, 100):
            numbers = range(start, start + 100)
            primary.call("MSET", *(word for number in numbers for word in (f"document:{number}", random.randbytes(LOADING_REPLY_BYTES).hex())))

    def commands(self, number: int) -> list[Command]:
        return [("SET", "latest", number)]


class FullCache(Workload):
    """Adds keys to a cache that is at its memory limit."""

    CONFIG = ("maxmemory 8mb", "maxmemory-policy allkeys-lru")
    VALUE_BYTES = 1000

    def populate(self, primary: Instance) -> None:
        primary.fill("page", 9000, self.VALUE_BYTES)

    def commands(self, number: int) -> list[Command]:
        return [("SET", f"fragment:{number}:{part}", "x" * self.VALUE_BYTES) for part in range(3)]


class RateLimits(Workload):
    """Writes keys that expire after one to three seconds."""

    def commands(self, number: int) -> list[Command]:
        return [("SET", f"limit:{number}:{user}", 1, "PX", 1000 + 250 * user) for user in range(9)]


class Batches(Workload):
    """Creates a batch of job keys every ten seconds, and deletes them at an even rate until the next batch."""

    PERIOD_S = 10
    JOBS = 300

    def __init__(self) -> None:
        super().__init__()
        self.started_at = time.monotonic()
        self.present = self.requested = 0

    def phase_s(self) -> float:
        """The age of the current batch."""
        return (time.monotonic() - self.started_at) % self.PERIOD_S

    def commands(self, number: int) -> list[Command]:
        self.requested = round(self.JOBS * (1 - self.phase_s() / self.PERIOD_S))
        created: list[Command] = [("SET", f"job:{job}", number) for job in range(self.present, self.requested)]
        return created + [("DEL", f"job:{job}") for job in range(self.requested, self.present)]

    def acknowledge(self, number: int, replies: list[Any]) -> None:
        super().acknowledge(number, replies)
        self.present = self.requested


class EmptyQueue(Workload):
    """A sticky producer, and a worker that takes each job at once.

    There is no ledger, so that the group has no keys. A job is lost if the worker never got it and it is no longer queued."""

    def __init__(self) -> None:
        super().__init__()
        self.consumed: set[int] = set()

    def start(self, find_primary: Callable[[], int | None]) -> list[Client]:
        producer = Client(find_primary, lambda number: [("RPUSH", "jobs", number)], self.acknowledge, sticky=True)
        worker = Client(find_primary, lambda _: [("BLPOP", "jobs", 0.5)], self.consume, interval_s=0.01)
        return [producer, worker]

    def consume(self, _number: int, replies: list[Any]) -> None:
        if replies[0]:
            self.consumed.add(int(replies[0][1]))

    def lost(self, primary: Instance) -> int:
        return len(self.acknowledged - self.consumed - set(map(int, primary.call("LRANGE", "jobs", 0, -1))))
