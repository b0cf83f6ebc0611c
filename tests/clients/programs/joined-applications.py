"""Django's cache and sessions, and the rate limiters of `limits`, in one region of joined pools.

Usage: joined-applications.py PORT. Evaluates each line of standard input, and prints the result as JSON.
"""

import collections
import json
import sys
import threading
import time

import django
import limits
import redis
from django.conf import settings

settings.configure(SECRET_KEY="the same in both regions", SESSION_ENGINE="django.contrib.sessions.backends.cache")
django.setup()

from django.contrib.sessions.backends.cache import SessionStore  # noqa: E402
from django.core.cache.backends.redis import RedisCache  # noqa: E402

USERS = 10
# Each region sends at most 7 hits a second for a user, so that none may ever be refused.
STRATEGIES = {
    limits.strategies.FixedWindowRateLimiter: limits.parse("50/second"),
    # The hits of the whole partition must fit: the known limits say why.
    limits.strategies.MovingWindowRateLimiter: limits.parse("500/second"),
    limits.strategies.SlidingWindowCounterRateLimiter: limits.parse("50/second"),
}
PAUSE_S = 1 / 7

cache: RedisCache
limiters: list[limits.strategies.RateLimiter]
counts: collections.Counter[str] = collections.Counter()
is_stopped = threading.Event()


def connect(port: int) -> None:
    """Uses the primary on this port from now on."""
    global cache, limiters
    url = f"redis://127.0.0.1:{port}"
    cache = RedisCache(url, {})
    limiters = [strategy(limits.storage.storage_from_string(url)) for strategy in STRATEGIES]


def session(key: str | None = None) -> SessionStore:
    store = SessionStore(key)
    store._cache = cache
    return store


def log_in(user: str, seconds: int) -> str:
    store = session()
    store["user"] = user
    store.set_expiry(seconds)
    store.save()
    return store.session_key


def update(key: str, seconds: int, **values: str) -> None:
    store = session(key)
    store.update(values)
    store.set_expiry(seconds)
    store.save()


def attempt(user: str) -> bool:
    """One of five attempts in ten minutes."""
    return limiters[0].hit(limits.parse("5/10minutes"), "login", user)


def browse() -> None:
    while not is_stopped.is_set():
        for user in range(USERS):
            time.sleep(PAUSE_S / USERS)
            for number, limiter in enumerate(limiters):
                try:
                    is_allowed = limiter.hit(STRATEGIES[type(limiter)], str(number), str(user))
                    counts["allowed" if is_allowed else type(limiter).__name__] += 1
                except redis.RedisError:
                    break


def stop() -> dict[str, int]:
    """Returns the number of allowed hits, and of refused ones by limiter."""
    is_stopped.set()
    browser.join()
    return counts


connect(int(sys.argv[1]))
browser = threading.Thread(target=browse, daemon=True)
browser.start()
for line in sys.stdin:
    print(json.dumps(eval(line)), flush=True)
