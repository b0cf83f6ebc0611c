"""Applications on the workstation that find the primary by themselves: through Sentinel's port, or at a floating address."""

import socket
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import BinaryIO

from .checks import expect, wait_until
from .hosts import Lab

FLOATING_ADDRESS = "10.0.0.50"
FLOATING_NAME = "orders.example"
# A short-lived connection makes the application look up the primary and log in all the time.
WRITES_PER_CONNECTION = 10


class Refusal(OSError):
    """An error reply, or a connection that the server has closed."""


def read_reply(replies: BinaryIO) -> list[str]:
    """Returns the texts and numbers in a reply."""
    line = replies.readline().decode().strip()
    if not line or line.startswith("-"):
        raise Refusal(line or "connection closed")
    if line.startswith("*"):
        return [text for _ in range(int(line[1:])) for text in read_reply(replies)]
    if line.startswith("$"):
        return [replies.readline().decode().strip()]
    return [line[1:]]


def call(connection: socket.socket, *words: str) -> list[str]:
    connection.sendall(" ".join(words).encode() + b"\r\n")
    with connection.makefile("rb") as replies:
        return read_reply(replies)


class Application(threading.Thread):
    """A Sentinel client that increments a counter. After a lost write, Redis returns a number for the second time."""

    def __init__(self, lab: Lab) -> None:
        super().__init__()
        self.lab = lab
        self.acknowledged: list[int] = []
        self.failures: list[str] = []
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.wait(0.02):
            try:
                self._write()
            except OSError as error:
                self.failures.append(f"{time.strftime('%H:%M:%S')} {error!r}")

    def _connect(self, host: str, port: int) -> socket.socket:
        addresses = {machine.dns_name: machine.address for machine in self.lab.machines} | {FLOATING_NAME: FLOATING_ADDRESS}
        connection = socket.create_connection((addresses.get(host, host), port), timeout=2)
        if port not in self.lab.tls_ports:
            return connection
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        home = self.lab.workstation.home
        context.load_verify_locations(home / "ca.crt")
        context.load_cert_chain(home / "client.crt", home / "client.key")
        return context.wrap_socket(connection, server_hostname=host)

    def find_primary(self) -> str:
        errors = []
        for machine in self.lab.machines:
            try:
                with self._connect(machine.dns_name, 26379) as sentinel:
                    if self.lab.node_login:
                        call(sentinel, "AUTH", *self.lab.node_login)
                    if reply := call(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "orders"):
                        return reply[0]
            except OSError as error:
                errors.append(error)
        raise Refusal(f"no Sentinel names the primary: {errors}")

    def _write(self) -> None:
        with self._connect(self.find_primary(), 6379) as connection:
            call(connection, "AUTH", self.lab.redis_password)
            for _ in range(WRITES_PER_CONNECTION):
                self.acknowledged.append(int(call(connection, "INCR", "writes")[0]))
                time.sleep(0.02)

    def wait_for_writes(self) -> None:
        # More than one connection's worth, so that a lookup and a login have worked too.
        wanted = len(self.acknowledged) + WRITES_PER_CONNECTION + 1
        wait_until("the application writes", lambda: len(self.acknowledged) >= wanted)

    def expect_no_loss(self) -> None:
        for earlier, later in pairwise(self.acknowledged):
            expect(earlier < later, f"writes were lost: the counter went from {earlier} to {later}")


class FloatingApplication(Application):
    """A client without Sentinel support."""

    def find_primary(self) -> str:
        return FLOATING_NAME


@contextmanager
def writing(application: Application) -> Iterator[Application]:
    """Writes from before the block until after it."""
    application.start()
    try:
        application.wait_for_writes()
        yield application
        application.wait_for_writes()
    finally:
        application.stopping.set()
        application.join()
