"""Measures how often the writes of a group cross the link, with two replicas in the other region."""

import time

from scene import Scene
from servers.processes import wait_until

GROUPS, ABROAD, WRITES, VALUE = 3, 2, 200, "x" * 50_000


def measure(binary):
    with Scene(binary, GROUPS, {"bj": 3, "nj": 2}, ABROAD) as scene:
        primaries = [instances[0] for instances in scene.groups.values()]
        before, offsets = scene.link.ask()["others"], [offset(primary) for primary in primaries]
        started = time.monotonic()
        for primary in primaries:
            for number in range(WRITES):
                primary.try_call("SET", f"key-{number}", VALUE)
        written = sum(offset(primary) - start for primary, start in zip(primaries, offsets))
        for instances in scene.groups.values():
            for replica in instances[1:]:
                wait_until("the replicas have it all", 60, lambda: offset(replica) >= offset(instances[0]))
        seconds, crossed = time.monotonic() - started, scene.link.ask()["others"] - before
        return {f"streams to {ABROAD} replicas": round(crossed / written, 2), "MiB/s": round(crossed / (1 << 20) / seconds)}


def offset(instance):
    return int(instance.info("replication")["master_repl_offset"])
