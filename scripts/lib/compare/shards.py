"""A client process that writes one key through a proxy continuously, and records every attempt."""

import collections
import ctypes
import multiprocessing
import time

from servers.processes import poll, wait_until
from servers.resp import Closed, Connection, try_call

PAUSE_SECONDS = 0.002
# Longer than any pause of a healthy proxy.
REPLY_SECONDS = 5.0

# One write: its times in seconds, whether it succeeded, and the reply or the error of the connection.
Attempt = collections.namedtuple("Attempt", "started ended good reply")


class ShardWriter:
    """Writes to one shard until `finish`."""

    def __init__(self, proxy_port, key):
        context = multiprocessing.get_context("fork")
        self.pipe, theirs = context.Pipe()
        self.last_good = context.Value(ctypes.c_double, 0.0)
        self.process = context.Process(target=write, args=(proxy_port, key, theirs, self.last_good), daemon=True)
        self.process.start()
        wait_until(f"a first write of {key} through the proxy", 20, lambda: self.last_good.value)

    def wait_good_since(self, moment, seconds):
        """Waits for a successful write after this moment; returns whether there was one in time."""
        return poll(seconds, lambda: self.last_good.value > moment)

    def finish(self):
        self.pipe.send("stop")
        attempts = self.pipe.recv()
        self.process.join()
        return [Attempt(*one) for one in attempts]


def write(proxy_port, key, pipe, last_good):
    connection, attempts = None, []
    while not pipe.poll():
        started, good = time.monotonic(), False
        try:
            connection = connection or Connection(proxy_port, REPLY_SECONDS)
            reply = connection.call("SET", key, len(attempts))
            good = reply == "OK"
        except Closed as closed:
            connection, reply = None, f"connection: {closed}"
        ended = time.monotonic()
        attempts.append((started, ended, good, reply))
        if good:
            last_good.value = started
        time.sleep(PAUSE_SECONDS)
    pipe.recv()
    pipe.send(attempts)


class Outage:
    """The failed writes of one writer since a moment."""

    def __init__(self, attempts, since):
        after = [attempt for attempt in attempts if attempt.ended >= since]
        failed = [attempt for attempt in after if not attempt.good]
        self.count, self.failed = len(after), len(failed)
        self.reasons = collections.Counter(attempt.reply for attempt in failed)
        # Time until the first successful write after the last failed one: 0 without a failure, None if no write succeeded.
        self.seconds = 0.0
        if failed:
            good = [attempt.ended for attempt in after if attempt.good and attempt.started >= failed[-1].ended]
            self.seconds = good[0] - since if good else None
        good = [attempt.ended for attempt in attempts if attempt.good]
        pauses = [late - early for early, late in zip(good, good[1:]) if late >= since]
        # Longest time between two successful writes. The first of them can be before that moment.
        self.longest = max(pauses, default=0.0)


def keys_of_shards(proxy_port, groups):
    """Finds one key for each group, by writing through the proxy and checking which primary has the key."""
    found = {}
    for number in range(1000):
        key = f"key{number}"
        connection = Connection(proxy_port)
        if connection.call("SET", key, "x") == "OK":
            for group in groups:
                if try_call(group.primary.port, "EXISTS", key) == 1:
                    found.setdefault(group.name, key)
        connection.close()
        if len(found) == len(groups):
            return [found[group.name] for group in groups]
    raise RuntimeError("the proxy does not reach every shard")
