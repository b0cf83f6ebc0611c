"""Measures when one event reaches the first and the last of many subscribers, what it costs, and whether any message is lost."""

import json
import subprocess

from scene import Cost, name_of, side_by_side, start_limit

SUBSCRIBERS = [100, 1_000, 5_000]
EVENTS = 10


def measure(planes, given, results):
    with side_by_side(planes, 1) as scenes:
        servers = [(scene.plane.name, scene.plane.ports[0], Cost(scene.plane.processes[0])) for scene in scenes]
        limit = ("limit", start_limit(scenes[0].workspace, given), None)
        for count in SUBSCRIBERS:
            count = given.scaled(count)
            for name, port, cost in [*servers, limit] * given.runs:
                for what, numbers in publish(given.load, port, count, cost).items():
                    found = results[name].setdefault(f"{count} {what}", [])
                    found += numbers if isinstance(numbers, list) else [numbers]
            for name, _, cost in servers:
                results[name][f"{count} peak MiB"] = cost.most_memory_mib()


def publish(load: str, port: int, subscribers: int, cost: Cost | None) -> dict:
    """Returns the figures of the load generator, and the CPU time of the server for each message that it delivers."""
    # Both systems publish an event when a setting changes, and reply when the change is durable.
    words = [load, "fanout", str(port), str(subscribers), str(EVENTS), name_of(0)]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as child:
        figures = {}
        if child.stdout.readline():
            before = cost.cpu_s() if cost else 0
            print(file=child.stdin, flush=True)
            figures = json.loads(child.stdout.readline() or "{}")
            if cost:
                figures["cpu us"] = (cost.cpu_s() - before) * 1e6 / (subscribers * EVENTS)
        _, errors = child.communicate(timeout=300)
    if child.returncode != 0:
        raise RuntimeError(f"{subscribers} subscribers on port {port}: {errors.strip()}")
    return figures
