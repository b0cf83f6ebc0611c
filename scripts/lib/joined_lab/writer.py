"""The clients of both regions."""

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator

from joined_lab.regions import POOLS, Failure, Regions, wait_for

PAUSE_S = 0.02
SHARED_KEYS = 100


class Writer(threading.Thread):
    """Increments a new key each time, so that a missing or repeated write shows, and overwrites keys that the other region writes too."""

    def __init__(self, regions: Regions, site: str) -> None:
        super().__init__(daemon=True)
        self.regions, self.site = regions, site
        self.acknowledged: dict[str, float] = {}
        self.delays: list[float] = []
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        while not self.stopping.wait(PAUSE_S):
            with contextlib.suppress(OSError):
                client = self.regions.primary(self.site)
                for number in itertools.takewhile(lambda _: not self.stopping.wait(PAUSE_S), itertools.count()):
                    began = time.monotonic()
                    key = f"once:{self.site}:{began}"
                    client.call("INCR", key)
                    self.acknowledged[key] = began
                    self.delays.append(time.monotonic() - began)
                    client.call("SET", f"shared:{number % SHARED_KEYS}", key)

    def p99_ms(self) -> float:
        return 1000 * sorted(self.delays)[len(self.delays) * 99 // 100]

    def check(self, crashed_at: float = 0) -> int:
        """Only the writes of the two seconds before a crash of Redis may be missing. Returns their number."""
        keys = list(self.acknowledged)

        def read(site: str) -> list[bytes | None]:
            return self.regions.primary(site).call("MGET", *keys)

        wait_for("both regions have the same new keys", lambda: all(read(site) == read(self.site) for site in POOLS))
        wrong = {key: value for key, value in zip(keys, read(self.site), strict=True) if value != b"1"}
        for key, value in wrong.items():
            if value or not 0 <= crashed_at - self.acknowledged[key] < 2:
                raise Failure(f"{key} was incremented once, and is {value!r}; {len(wrong)} such keys, crash at {crashed_at}")
        return len(wrong)


@contextlib.contextmanager
def writing(regions: Regions) -> Iterator[list[Writer]]:
    writers = [Writer(regions, site) for site in POOLS]
    try:
        yield writers
    finally:
        for writer in writers:
            writer.stopping.set()
            writer.join()
