"""Clients in one region: one for each group, which looks its primary up as clients of Sentinel do, and writes to it."""

import asyncio
import multiprocessing
import socket
import time

import places
from servers.resp import encode

# A client gives up a reply after this time, and looks the primary up again.
PATIENCE_S = 1.0
RETRY_S = 0.02


class Writers:
    """The process of the clients of a region."""

    def __init__(self, region, nodes, groups, pause_s, key):
        self.pipe, theirs = multiprocessing.Pipe()
        words = (region, nodes, groups, pause_s, key, theirs)
        self.process = multiprocessing.Process(target=run, args=words, daemon=True)
        self.process.start()

    def waits(self):
        """The longest time in seconds that a write of each group has taken since the last call, with all its tries."""
        return self.ask("waits")

    def stop(self):
        """Ends the clients. Returns the numbers that were acknowledged for each group."""
        acknowledged = self.ask("stop")
        self.process.join()
        return acknowledged

    def ask(self, word):
        self.pipe.send(word)
        return self.pipe.recv()


def run(region, nodes, groups, pause_s, key, pipe):
    places.enter(region)
    asyncio.run(serve([Writer(nodes, group, key, pause_s) for group in groups], pipe))


async def serve(writers, pipe):
    loop, asked = asyncio.get_running_loop(), asyncio.Queue()
    loop.add_reader(pipe.fileno(), lambda: asked.put_nowait(pipe.recv()))
    tasks = [asyncio.create_task(writer.work()) for writer in writers]
    while await asked.get() == "waits":
        pipe.send({writer.group: writer.take_longest() for writer in writers})
    for writer in writers:
        writer.is_enough = True
    # A write that is still tried without an end, because its primary is cut off, is given up.
    _, unfinished = await asyncio.wait(tasks, timeout=2 * PATIENCE_S)
    for task in unfinished:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    pipe.send({writer.group: writer.acknowledged for writer in writers})


class Writer:
    """Appends the numbers 1, 2, 3, ... to a list of its own, and waits for each reply."""

    def __init__(self, nodes, group, key, pause_s):
        self.nodes, self.group, self.key, self.pause_s = nodes, group, key, pause_s
        self.acknowledged, self.socket, self.lookups, self.is_enough = [], None, None, False
        self.began, self.longest = None, 0.0

    def take_longest(self):
        """A write that still waits counts with the time until now."""
        now = time.monotonic()
        longest = max(self.longest, now - self.began if self.began else 0)
        self.longest = 0.0
        return longest

    async def work(self):
        number = 0
        while not self.is_enough:
            self.began = time.monotonic()
            # A number whose reply was lost may have been written: another one is tried.
            while True:
                number += 1
                if await self.write(number):
                    self.acknowledged.append(number)
                    break
                await asyncio.sleep(RETRY_S)
            taken = time.monotonic() - self.began
            self.longest, self.began = max(self.longest, taken), None
            await asyncio.sleep(self.pause_s - taken)

    async def write(self, number):
        """Whether the number was acknowledged."""
        try:
            async with asyncio.timeout(PATIENCE_S):
                if self.socket is None:
                    self.socket = await self.connect_primary()
                reply = await request(self.socket, "RPUSH", self.key, number)
                if reply.startswith(b":"):
                    return True
        except (OSError, TimeoutError):
            pass
        if self.socket:
            self.socket.close()
            self.socket = None
        return False

    async def connect_primary(self):
        """Asks a node, on a connection that is kept; if that fails, the next try asks another node."""
        try:
            if self.lookups is None:
                self.lookups = await connect(*self.nodes[0])
            words = (await request(self.lookups, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.group)).split(b"\r\n")
        except (OSError, TimeoutError, asyncio.CancelledError):
            self.nodes = [*self.nodes[1:], self.nodes[0]]
            if self.lookups:
                self.lookups.close()
                self.lookups = None
            raise
        if len(words) != 6:
            raise OSError("the node knows no primary")
        return await connect(words[2].decode(), int(words[4]))


async def connect(host, port):
    connection = socket.socket()
    connection.setblocking(False)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    try:
        await asyncio.get_running_loop().sock_connect(connection, (host, port))
    except BaseException:
        connection.close()
        raise
    return connection


async def request(connection, *words):
    """Sends a request; returns the reply, which fits into one packet."""
    loop = asyncio.get_running_loop()
    await loop.sock_sendall(connection, encode(words))
    reply = await loop.sock_recv(connection, 4096)
    if not reply:
        raise OSError("closed by the server")
    return reply
