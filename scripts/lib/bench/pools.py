"""Measures pools: when a new version reaches the agents of proxies, what its document costs, and a node with many pools."""

import json
import os
import subprocess
import time

from scene import Cfgserver, Cost, Scene, name_of
from servers.processes import wait_until
from servers.resp import Connection, ReplyError, try_call

SERVERS, AGENTS, CHANGES, DOCUMENTS = 512, 1_000, 20, 1_000
POOLS, GROUPS = 1_000, 10_000
# A node takes a limited number of bytes in one argument.
PART_BYTES = 256 << 10
# Connections and files of a node besides those to the instances.
OTHER_DESCRIPTORS = 1_000


def measure(planes, given, results):
    if Cfgserver not in planes:
        return
    found = results[Cfgserver.name]
    with Scene(Cfgserver, given.scaled(SERVERS)) as scene:
        apply(scene.plane.ports[0], {"large": range(scene.groups)})
        for port in scene.plane.ports:
            wait_until(f"{port} has the pool", 10, lambda: isinstance(try_call(port, "CFG", "POOL", "large"), list))
        found["version at 1,000 agents"] = versions(scene, given)
        found[f"document of {SERVERS} servers: microseconds"] = document(given)
    groups = min(given.scaled(GROUPS), (os.sysconf("SC_OPEN_MAX") - OTHER_DESCRIPTORS) // 2)
    with Scene(Cfgserver, groups, limit_s=given.start_limit_s) as scene:
        pools = min(POOLS, groups)
        apply(scene.plane.ports[0], {f"pool-{number:04}": range(number, groups, pools) for number in range(pools)})
        found[f"{pools} pools, {groups} groups"] = many(scene)


def apply(port, pools):
    """Makes pools of groups of the fleet. `pools` has the numbers of the groups."""
    def server(number):
        return {"name": f"server{number:05}", "group": name_of(number)}

    document = {name: {"servers": [server(number) for number in numbers]} for name, numbers in pools.items()}
    request = json.dumps({"fleet": {"pools": document}, "allow-key-moves": list(pools)})
    connection = Connection(port, 60)
    reply = connection.call("CFG", "APPLY", *[request[at:at + PART_BYTES] for at in range(0, len(request), PART_BYTES)])
    connection.close()
    if isinstance(reply, ReplyError):
        raise RuntimeError(f"CFG APPLY: {reply}")


def versions(scene, given):
    """Milliseconds from a change until the first and the last agent has the new document."""
    ports = ",".join(str(port) for port in scene.plane.ports)
    words = [given.load, "topology", ports, str(given.scaled(AGENTS)), str(given.scaled(CHANGES)), "large"]
    finished = subprocess.run(words, capture_output=True, text=True, timeout=300, check=False)
    if finished.returncode != 0:
        raise RuntimeError(f"load topology: {finished.stderr.strip()}")
    return json.loads(finished.stdout)


def document(given):
    """Microseconds of CPU for the document of a pool, which a node builds once for each version."""
    words = [given.load, "document", str(SERVERS), str(given.scaled(DOCUMENTS))]
    return int(subprocess.run(words, capture_output=True, text=True, timeout=60, check=True).stdout)


def many(scene):
    """Memory of the nodes, and the time of `cfgserver status`."""
    time.sleep(5)
    taken = []
    for port in scene.plane.ports:
        started = time.monotonic()
        words = [Cfgserver.binary, "status", "--node", f"127.0.0.1:{port}"]
        finished = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
        taken.append(time.monotonic() - started)
        if finished.returncode not in (0, 2):
            raise RuntimeError(f"status: {finished.stderr.strip()}")
    memory = sorted(Cost(process).memory_mib() for process in scene.plane.processes)
    return {"memory MiB": memory, "status s": sorted(taken)}
