"""An application that writes through HAProxy on the workstation."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise

from .checks import expect, wait_until
from .page import PASSWORD


class Writer(threading.Thread):
    """Increments a counter. After a lost write, Redis returns a number for the second time."""

    def __init__(self) -> None:
        super().__init__()
        self.acknowledged: list[int] = []
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.wait(0.05):
            try:
                self._write_until_refused()
            except OSError:
                continue

    def _write_until_refused(self) -> None:
        with socket.create_connection(("127.0.0.1", 6379), timeout=2) as connection, connection.makefile("rb") as replies:
            connection.sendall(f"AUTH {PASSWORD}\r\n".encode())
            replies.readline()
            while not self.stopping.wait(0.005):
                connection.sendall(b"INCR writes\r\n")
                reply = replies.readline()
                if not reply.startswith(b":"):
                    return
                self.acknowledged.append(int(reply[1:]))

    def wait_for_writes(self) -> None:
        wanted = len(self.acknowledged) + 20
        wait_until("the application writes", lambda: len(self.acknowledged) >= wanted)


@contextmanager
def no_write_lost() -> Iterator[Writer]:
    """Writes from before the block until after it, and fails if an acknowledged write was lost."""
    writer = Writer()
    writer.start()
    try:
        writer.wait_for_writes()
        yield writer
        writer.wait_for_writes()
    finally:
        writer.stopping.set()
        writer.join()
    for earlier, later in pairwise(writer.acknowledged):
        expect(earlier < later, f"writes were lost: the counter went from {earlier} to {later}")
