"""Measures a split and a merge of real Redis groups with a million small keys, and what their clients notice."""

import argparse
import contextlib
import json
import socket
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from scene import Cfgserver
from servers import planes
from servers.processes import Group, Workspace, wait_until
from servers.resp import Closed, Connection, call, encode

KEYS = 1_000_000
MIGRATE_BATCH = 1_000
WRITE_RATES = (10_000, 20_000, 40_000, 80_000, 160_000)
# A merge under writes counts as not converging after this time.
CONVERGE_S = 30
TARGET, SOURCE = "p-s1", "p-b-s1"


def measure(plane_types: list[Any], given: argparse.Namespace, results: dict[str, dict[str, object]]) -> None:
    keys = given.scaled(KEYS)
    for plane_type in plane_types:
        if not issubclass(plane_type, planes.Cfgserver):
            continue
        found = results[plane_type.name]
        with Workspace() as workspace:
            pool = Pool(workspace, plane_type.binary, keys)
            with latencies([pool.primary(TARGET)]) as idle:
                time.sleep(min(2, keys / 100_000))
            found["p99 of a client, no job ms"] = percentile_99(idle)
            measure_split(pool, found)
            if plane_type is Cfgserver:
                measure_merge(pool, found)
                if keys == KEYS:
                    found["merge: highest rate of writes at which it converges /s"] = highest_rate(pool)


class Pool:
    """A pool of two servers, which share one group until they are split."""

    def __init__(self, workspace: Workspace, binary: str, keys: int) -> None:
        self.workspace = workspace
        self.plane = planes.Cfgserver(workspace)
        self.plane.binary = binary
        self.plane.start()
        self.first = self.new_group(keys)
        self.run("maintenance", "resume")
        self.apply(f'group = "{TARGET}"')

    def new_group(self, keys: int = 0) -> Group:
        group = Group(self.workspace, "keys", 0, ["--enable-debug-command", "yes"])
        # This command is not replicated, so the replica comes afterwards.
        call(group.primary.port, "DEBUG", "POPULATE", keys, timeout=60)
        group.add_replicas(self.workspace, 1)
        wait_until("the replica is in sync", 60, lambda: group.replicas[0].follows(group.primary.port))
        return group

    def run(self, *words: str) -> str:
        finished = self.plane.command(*words, timeout_s=300)
        if finished.returncode != 0:
            raise RuntimeError(f"{words[0]}: {finished.returncode}: {finished.stdout[-600:]}")
        return finished.stdout

    def apply(self, second_server: str, *options: str) -> None:
        servers = f'{{ name = "s1", {instances(self.first)} }}, {{ name = "b-s1", {second_server} }}'
        file = self.workspace.write("fleet.toml", f'[pools.p]\ndistribution = "modula"\nservers = [{servers}]\n')
        self.run("apply", "--yes", "--allow-revert", file, *options)

    def begin_split(self) -> None:
        new = self.new_group()
        call(new.replicas[0].port, "REPLICAOF", "NO", "ONE")
        self.apply(instances(new), "--no-wait")

    def begin_merge(self) -> None:
        self.apply(f'group = "{TARGET}"', "--no-wait")

    def primary(self, group: str) -> int:
        return int(call(self.plane.ports[0], "SENTINEL", "GET-MASTER-ADDR-BY-NAME", group)[1])

    def phases(self, kind: str) -> set[str]:
        status = json.loads(call(self.plane.ports[0], "CFG", "CHANGES", "JSON"))
        return {row["phase"] for row in status.get(kind, [])}

    def await_phases(self, kind: str, is_reached: Callable[[set[str]], bool], limit_s: float = 600) -> bool:
        deadline = time.monotonic() + limit_s
        while not is_reached(self.phases(kind)):
            if time.monotonic() > deadline:
                return False
            time.sleep(0.02)
        return True


def instances(group: Group) -> str:
    return f'instances = ["{group.primary.address()}", "{group.replicas[0].address()}"]'


def measure_split(pool: Pool, found: dict[str, object]) -> None:
    began = time.monotonic()
    pool.begin_split()
    pool.await_phases("splits", lambda phases: phases <= {"cleaning"})
    cleaning = time.monotonic()
    with latencies([pool.primary(TARGET), pool.primary(SOURCE)]) as taken:
        pool.await_phases("splits", lambda phases: not phases)
    found["split s"] = round(time.monotonic() - began, 1)
    found["split: its cleanup s"] = round(time.monotonic() - cleaning, 1)
    found["p99 of a client, cleanup ms"] = percentile_99(taken)


def measure_merge(pool: Pool, found: dict[str, object]) -> None:
    source = pool.primary(SOURCE)
    keys = call(source, "DBSIZE")
    found["MIGRATE COPY keys/s"] = round(keys / migrate_all(source, pool.new_group().primary.port))
    began = time.monotonic()
    pool.begin_merge()
    pool.await_phases("merges", lambda phases: "preparing" not in phases)
    copying = time.monotonic()
    with latencies([pool.primary(TARGET), source]) as taken:
        pool.await_phases("merges", lambda phases: "copying" not in phases)
    found["merge: its copy keys/s"] = round(keys / (time.monotonic() - copying))
    found["p99 of a client, copy ms"] = percentile_99(taken)
    pool.await_phases("merges", lambda phases: not phases)
    found["merge s"] = round(time.monotonic() - began, 1)


def migrate_all(source: int, target: int) -> float:
    """Returns the seconds that `MIGRATE` takes for all keys. They are listed and encoded beforehand, so that only Redis is timed."""
    connection = Connection(source, timeout=60)
    requests = []
    cursor = None
    while cursor != "0":
        cursor, keys = connection.call("SCAN", cursor or "0", "COUNT", MIGRATE_BATCH)
        if keys:
            requests.append(encode(["MIGRATE", "127.0.0.1", target, "", 0, 5_000, "COPY", "REPLACE", "KEYS", *keys]))
    connection.close()
    with socket.create_connection(("127.0.0.1", source)) as link:
        began = time.monotonic()
        for request in requests:
            link.sendall(request)
            if (reply := link.recv(1_024)) != b"+OK\r\n":
                raise RuntimeError(f"MIGRATE: {reply!r}")
        return time.monotonic() - began


def highest_rate(pool: Pool) -> int:
    """Splits and merges the pool under more and more writes. Returns the highest measured rate at which the merge has ended."""
    highest = 0
    for rate in WRITE_RATES:
        pool.begin_split()
        pool.await_phases("splits", lambda phases: not phases)
        with writes(pool, rate) as sent:
            pool.begin_merge()
            has_converged = pool.await_phases("merges", lambda phases: phases <= {"detaching"}, CONVERGE_S)
        if not has_converged:
            break
        highest = round(statistics.mean(sent))
        pool.await_phases("merges", lambda phases: not phases)
    return highest


@contextlib.contextmanager
def in_background(work: Callable[[threading.Event], None]) -> Iterator[None]:
    stop = threading.Event()
    thread = threading.Thread(target=work, args=[stop])
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@contextlib.contextmanager
def writes(pool: Pool, rate: int) -> Iterator[list[int]]:
    """Overwrites different keys of the source at this rate, until it disconnects. Yields the writes of each whole second."""
    source = pool.primary(SOURCE)
    keys = call(source, "KEYS", "key:[1-3]*", timeout=60)
    per_tick = rate // 100
    ticks = [b"".join(encode(["SET", key, "x"]) for key in keys[at:at + per_tick]) for at in range(0, len(keys) - per_tick, per_tick)]
    sent: list[int] = []

    def work(stop: threading.Event) -> None:
        with socket.create_connection(("127.0.0.1", source)) as link, link.makefile("rb") as replies, contextlib.suppress(OSError):
            began = time.monotonic()
            count = 0
            while not stop.is_set():
                link.sendall(ticks[count % len(ticks)])
                if replies.read(len(b"+OK\r\n") * per_tick) != b"+OK\r\n" * per_tick:
                    return
                count += 1
                if time.monotonic() - began >= len(sent) + 1:
                    sent.append(count * per_tick - sum(sent))
                time.sleep(max(0.0, began + count / 100 - time.monotonic()))

    with in_background(work):
        wait_until("the writer has run for a second", 10, lambda: sent)
        yield sent


@contextlib.contextmanager
def latencies(ports: list[int]) -> Iterator[list[float]]:
    """Reads a key from each instance every millisecond or so. Yields the time of each read."""
    taken: list[float] = []

    def work(stop: threading.Event) -> None:
        connections = [Connection(port) for port in ports]
        with contextlib.suppress(OSError, Closed):
            while not stop.wait(0.001):
                for connection in connections:
                    began = time.monotonic()
                    connection.call("GET", "key:1")
                    taken.append(time.monotonic() - began)
        for connection in connections:
            connection.close()

    with in_background(work):
        yield taken


def percentile_99(seconds: list[float]) -> float | None:
    return round(1_000 * sorted(seconds)[len(seconds) * 99 // 100], 1) if seconds else None
