"""Measures the cost of a node while its fleet is healthy, and the commands that the fleet gets."""

import time

from scene import Cost, Scene

SECONDS = 20
# The nodes send additional commands just after the start.
SETTLE_SECONDS = 10
DOWN_AFTER_MS = [30_000, 3_000]


def measure(planes, given, results):
    for groups in given.groups:
        for down_after_ms in DOWN_AFTER_MS:
            for plane in planes:
                with Scene(plane, groups, down_after_ms, given.start_limit_s, real_info=True) as scene:
                    name = f"{groups} groups, down-after {down_after_ms // 1000} s"
                    results[plane.name][name] = observed(scene, given)


def observed(scene, given):
    time.sleep(given.scaled(SETTLE_SECONDS))
    costs = [Cost(process) for process in scene.plane.processes]
    scene.fleet.reset()
    woken = [cost.wake_ups() for cost in costs]
    before, started = [cost.cpu_s() for cost in costs], time.monotonic()
    time.sleep(given.scaled(SECONDS))
    seconds = time.monotonic() - started
    used = [(cost.cpu_s() - spent) * 100 / seconds for cost, spent in zip(costs, before)]
    stats = scene.fleet.numbers("STATS")
    return {
        "cpu %": sorted(used), "memory MiB": sorted(cost.memory_mib() for cost in costs),
        "anonymous MiB": sorted(cost.anonymous_mib() for cost in costs),
        "wake-ups/s": sorted((cost.wake_ups() - count) / seconds for cost, count in zip(costs, woken)),
        "descriptors": sorted(cost.descriptors() for cost in costs),
        "connections": stats["connections"], "commands/s": stats["commands"] / seconds,
        "known after s": scene.known_s,
    }
