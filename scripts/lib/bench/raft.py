"""Measures durable changes: their rate, the delay after the loss of the leader, and disk and restart after a million."""

import os
import time
from collections.abc import Iterator

from lookups import rate, take
from scene import Cfgserver, Scene, name_of, side_by_side
from servers.processes import say, wait_until
from servers.resp import try_call

WRITERS = [1, 16, 128]
SETTING = ["SENTINEL", "SET", name_of(0), "failover-timeout", "1__rand_int__"]
LOSSES = 20


def writes(planes, given, results):
    """Changes one setting repeatedly. Sentinel saves it on its own disk, cfgserver on the disks of a majority."""
    with side_by_side(planes, 1) as scenes:
        for writers in WRITERS:
            for scene in scenes * given.runs:
                # Sentinel saves one change after the other, some dozen per second.
                count = max(given.scaled(400) * (writers if isinstance(scene.plane, Cfgserver) else 1), writers)
                for name, port in places(scene):
                    numbers = rate(port, writers, 1, count, "-r", 100_000, *SETTING)
                    take(results[scene.plane.name], f"{writers} writers{name}", numbers)


def places(scene):
    if not isinstance(scene.plane, Cfgserver):
        return [("", scene.plane.ports[0])]
    leader = scene.plane.leader()
    ports = scene.plane.ports
    return [("", ports[leader]), (" on a follower", ports[(leader + 1) % len(ports)])]


def cfgserver_scenes(planes: list[type]) -> Iterator[Scene]:
    """Runs a scene for each build of cfgserver in turn."""
    for plane in planes:
        if issubclass(plane, Cfgserver):
            with Scene(plane, 1) as scene:
                yield scene


def leader_loss(planes, given, results):
    """Kills the leader, and measures the time until another node has committed a change."""
    for scene in cfgserver_scenes(planes):
        found = results[scene.plane.name]
        for number in range(given.scaled(LOSSES)):
            leader = scene.plane.leader()
            # A new value each time, because setting the same value again commits nothing.
            value = str(200_000 + number)
            started = time.monotonic()
            scene.plane.processes[leader].kill()
            committed = scene.plane.set_until_accepted(name_of(0), "failover-timeout", value, timeout_s=10)
            found.setdefault("next commit ms", []).append(round((committed - started) * 1000, 1))
            scene.plane.start_node(leader)
            scene.plane.wait_replies(leader)
            wait_rejoined(scene, leader)


def wait_rejoined(scene, node):
    """Waits until a restarted node forwards changes again."""
    value = str(int(time.monotonic() * 1000))
    port = scene.plane.ports[node]
    wait_until("the restarted node accepts changes", 30,
               lambda: try_call(port, "SENTINEL", "SET", name_of(0), "failover-timeout", value) == "OK")


def recovery(planes, given, results):
    """Measures the disk usage and the restart of a node after many changes."""
    for scene in cfgserver_scenes(planes):
        found = results[scene.plane.name]
        port = scene.plane.ports[scene.plane.leader()]
        started = time.monotonic()
        count = max(given.changes, 128 * 16)
        rate(port, 128, 16, count, "-r", 100_000, *SETTING)
        found["changes"], found["changes s"] = count, round(time.monotonic() - started, 1)
        found["disk MiB"] = sorted(disk_mib(scene, port) for port in scene.plane.ports)
        node = (scene.plane.leader() + 1) % len(scene.plane.ports)
        for _ in range(given.runs):
            scene.plane.processes[node].kill()
            restarted = time.monotonic()
            scene.plane.start_node(node)
            replies = lambda: isinstance(try_call(scene.plane.ports[node], "SENTINEL", "MASTER", name_of(0)), list)
            wait_until("the restarted node replies", 120, replies)
            found.setdefault("restart s", []).append(round(time.monotonic() - restarted, 2))
        say(f"    {found}")


def disk_mib(scene, port):
    folder = os.path.join(scene.workspace.folder, f"node-{port}")
    total = 0
    for place, _, files in os.walk(folder):
        for file in files:
            try:
                # The allocated size, because RocksDB reserves space for its log in advance.
                total += os.stat(os.path.join(place, file)).st_blocks * 512
            except FileNotFoundError:
                pass  # removed by a compaction
    return round(total / (1 << 20), 1)
