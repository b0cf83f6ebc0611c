"""Measures `cfgserver plan` and `cfgserver apply` with a fleet file of many new groups."""

import os
import subprocess
import time

from scene import Cfgserver, Fleet, name_of
from servers.processes import Workspace

GROUPS = 1_000


def measure(planes, given, results):
    if Cfgserver not in planes:
        return
    found, groups = results[Cfgserver.name], given.scaled(GROUPS)
    with Workspace() as workspace:
        fleet = Fleet(workspace, Cfgserver.binary, Cfgserver.name, groups)
        plane = Cfgserver(workspace)
        plane.fleet, plane.start_limit_s = fleet, given.start_limit_s
        plane.start()
        file = os.path.join(workspace.folder, "fleet.toml")
        write(file, fleet)
        node = f"127.0.0.1:{plane.ports[0]}"
        name = f"{groups} new groups"
        found[f"{name}: plan s"] = timed(["plan", file, "--node", node], 2)
        found[f"{name}: apply s"] = timed(["apply", file, "--node", node, "--yes"], 0)
        found[f"{groups} groups as in the file: plan s"] = timed(["plan", file, "--node", node], 0)
        with open(file, "a", encoding="ascii") as text:
            text.write("[defaults]\ndown-after-milliseconds = 4000\n")
        found[f"another default for {groups} groups: plan s"] = timed(["plan", file, "--node", node], 2)
        found[f"another default for {groups} groups: apply s"] = timed(["apply", file, "--node", node, "--yes"], 0)


def write(file, fleet):
    """The groups of the fleet, as servers of one pool."""
    with open(file, "w", encoding="ascii") as text:
        text.write("[pools.large]\nservers = [\n")
        for number in range(fleet.count):
            instances = ", ".join(f'"{address}:{fleet.port}"' for address in map(fleet.address, [number] * 2, range(2)))
            text.write(f'  {{ name = "{name_of(number)}", instances = [{instances}] }},\n')
        text.write("]\n")


def timed(words, code):
    started = time.monotonic()
    finished = subprocess.run([Cfgserver.binary, *words], capture_output=True, text=True, timeout=300, check=False)
    taken = time.monotonic() - started
    if finished.returncode != code:
        raise RuntimeError(f"{words[0]}: {finished.returncode}: {finished.stdout[-300:]} {finished.stderr[-300:]}")
    return round(taken, 2)
