"""Measures when one event reaches the first and the last of many subscribers, and whether any message is lost."""

import json
import subprocess

from scene import Cost, name_of, side_by_side, start_limit

SUBSCRIBERS = [100, 1_000, 5_000]
EVENTS = 10


def measure(planes, given, results):
    with side_by_side(planes, 1) as scenes:
        ports = {scene.plane.name: scene.plane.ports[0] for scene in scenes}
        ports["limit"] = start_limit(scenes[0].workspace, given)
        for count in SUBSCRIBERS:
            count = given.scaled(count)
            for name, port in list(ports.items()) * given.runs:
                # Both systems publish an event when a setting changes, and reply when the change is durable.
                words = [given.load, "fanout", str(port), str(count), str(EVENTS), name_of(0)]
                finished = subprocess.run(words, capture_output=True, text=True, timeout=300, check=False)
                if finished.returncode != 0:
                    raise RuntimeError(f"{count} subscribers of {name}: {finished.stderr.strip()}")
                for what, numbers in json.loads(finished.stdout).items():
                    found = results[name].setdefault(f"{count} {what}", [])
                    found += numbers if isinstance(numbers, list) else [numbers]
            for scene in scenes:
                results[scene.plane.name][f"{count} peak MiB"] = Cost(scene.plane.processes[0]).most_memory_mib()
