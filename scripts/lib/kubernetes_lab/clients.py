"""Clients that write all the time, and remember what was acknowledged."""

import itertools
import os
import threading
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from cluster import Failure

# The writers retry themselves, so that every pause is visible.
TIMEOUTS = {"socket_connect_timeout": 0.2, "socket_timeout": 1, "retry": Retry(NoBackoff(), 0)}
INTERVAL_S = 0.02
CONFIRM_MS = 500

# redis-py parses the system's CA bundle for every TLS connection, which can take longer than a switchover. The lab has its own CA.
os.environ["SSL_CERT_FILE"] = os.devnull


class Login(redis.CredentialProvider):
    """A user with the passwords that a client knows. During a rotation, the client tries the other one when it is refused."""

    def __init__(self, user: str, password: str) -> None:
        self.user, self.passwords = user, [password]

    def get_credentials(self) -> tuple[str, str]:
        return self.user, self.passwords[0]

    def try_other(self) -> None:
        self.passwords.reverse()


class Writer(threading.Thread):
    """Adds numbers to a set. A plain client stays with its connection after READONLY, as most do.

    With `confirming`, a write counts only once WAIT has confirmed it on that many replicas.
    """

    def __init__(self, key: str, client: redis.Redis, login: Login | None, confirming: int = 0) -> None:
        super().__init__(daemon=True)
        self.key, self.client, self.login, self.confirming = key, client, login, confirming
        self.acknowledged: list[tuple[int, float]] = []
        self.error = ""
        self.refusals: list[str] = []
        # Whether each write logs in on a new connection.
        self.reconnects = False
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        for number in itertools.count():
            if self.stopping.wait(INTERVAL_S):
                return
            try:
                if self.write(number):
                    self.acknowledged.append((number, time.monotonic()))
            except (redis.RedisError, OSError) as error:
                self.note(error)
            if self.reconnects:
                self.client.connection_pool.disconnect(inuse_connections=False)

    def write(self, number: int) -> bool:
        if not self.confirming:
            self.client.sadd(self.key, number)
            return True
        pipeline = self.client.pipeline(transaction=False).sadd(self.key, number)
        return pipeline.execute_command("WAIT", self.confirming, CONFIRM_MS).execute()[-1] >= self.confirming

    def note(self, error: Exception) -> None:
        self.error = repr(error)
        if self.login and isinstance(error, redis.AuthenticationError):
            self.refusals.append(f"{self.key}: {error}")
            self.login.try_other()

    def check_writes_since(self, since: float) -> None:
        if not self.acknowledged or self.acknowledged[-1][1] < since:
            raise Failure(f"{self.key} cannot write: {self.error}")

    def longest_pause(self, since: float) -> float:
        times = [since, *(at for _, at in self.acknowledged if at > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def take_lost(self) -> list[float]:
        """Returns when the writes that are missing were acknowledged, and forgets them."""
        acknowledged = list(self.acknowledged)
        try:
            found = set(map(int, self.client.smembers(self.key)))
        except (redis.RedisError, OSError) as error:
            self.note(error)
            raise Failure(f"{self.key} cannot read: {error!r}") from None
        lost = [write for write in acknowledged if write[0] not in found]
        for write in lost:
            self.acknowledged.remove(write)
        return [at for _, at in lost]


class Visitor(Writer):
    """Only logs in, again and again, so it can also visit a replica."""

    def write(self, number: int) -> bool:
        try:
            return self.client.echo(number) is not None
        finally:
            self.client.connection_pool.disconnect()
