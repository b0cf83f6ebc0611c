"""Measures a planned switch of all groups to the other region, and back, while clients write in both."""

import collections
import time

from scene import REGIONS, Scene

SETTLE_S = 5


def measure(binary, groups):
    found = collections.defaultdict(list)
    with Scene(binary, groups, {"bj": 3, "nj": 2}) as scene:
        time.sleep(SETTLE_S)
        found["KiB/s over the link at rest"] = at_rest(scene)
        writers = {region: scene.writers(region) for region in REGIONS}
        time.sleep(SETTLE_S)
        copies = scene.full_copies()
        for target, source in [("nj", "bj"), ("bj", "nj")]:
            for name, values in switch(scene, writers, target, source).items():
                found[name] += values
            scene.wait_ready(source)
        found["full copies"] = scene.full_copies() - copies
        acknowledged = {region: each.stop() for region, each in writers.items()}
        lost = [scene.lost("bj", f"from-{region}", numbers) for region, numbers in acknowledged.items()]
        found["acknowledged writes"] = sum(len(numbers) for each in acknowledged.values() for numbers in each.values())
        found["lost writes"] = sum(len(numbers) for each in lost for numbers in each.values())
        scene.workspace.keep_folder = found["lost writes"] > 0
    return found


def at_rest(scene):
    """What crosses the link without clients."""
    before, started = scene.link.ask(), time.monotonic()
    time.sleep(SETTLE_S)
    after, seconds = scene.link.ask(), time.monotonic() - started
    return round(sum(after[name] - before[name] for name in ["nodes", "others"]) / 1024 / seconds)


def switch(scene, writers, target, source):
    for each in writers.values():
        each.waits()
    scene.link.ask()
    started = time.monotonic()
    scene.cli(source, "region", "switch", target, "--yes", "--reason", "benchmark")
    moved = scene.wait_moved(target)
    # Writes that still wait end meanwhile.
    time.sleep(1)
    waits = {region: [round(wait * 1000) for wait in each.waits().values()] for region, each in writers.items()}
    return {"all moved, s": [round(moved - started, 1)], "longest write there, ms": waits[target],
            "longest write here, ms": waits[source], "latest packet, ms": [scene.link.ask()["late-ms"]]}
