"""Measures lookups and lists with redis-benchmark, on both systems in turn."""

import csv
import io
import subprocess

from scene import Cost, name_of, side_by_side, start_limit
from servers.resp import call, encode_reply

SHAPES = [(1, 1), (50, 1), (1000, 1), (1, 16), (50, 16), (1000, 16)]
GROUPS_OF_LISTS = 1_000
# Number of requests for each number of connections: enough for some seconds.
LOOKUPS = {1: 100_000, 50: 300_000, 1000: 200_000}


def rate(port, connections, pipeline, count, *words):
    """Runs redis-benchmark; returns replies per second, and p50 and p99 in milliseconds."""
    command = ["redis-benchmark", "-h", "127.0.0.1", "-p", str(port), "-c", str(connections), "-P", str(pipeline),
               "-n", str(count), "--csv", *map(str, words)]
    # Ignores standard error, where redis-benchmark warns that Sentinel has no CONFIG command.
    finished = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)
    rows = list(csv.DictReader(io.StringIO(finished.stdout[finished.stdout.find('"test"'):])))
    if not rows:
        raise RuntimeError(f"redis-benchmark failed: {finished.stdout[-200:]} {finished.stderr[-200:]}")
    row = rows[-1]
    return float(row["rps"]), float(row["p50_latency_ms"]), float(row["p99_latency_ms"])


def measure(planes, given, results):
    """Measures GET-MASTER-ADDR-BY-NAME and REPLICAS, and the limit of the machine and redis-benchmark."""
    with side_by_side(planes, 1) as scenes:
        limit = start_limit(scenes[0].workspace, given)
        for connections, pipeline in SHAPES:
            name = f"{connections}x{pipeline}"
            count = given.scaled(LOOKUPS[connections] * (4 if pipeline > 1 else 1))
            words = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name_of(0)]
            for _ in range(given.runs):
                for scene in scenes:
                    measure_rate(scene, results, name, connections, pipeline, count, *words)
                take(results["limit"], name, rate(limit, connections, pipeline, max(count, connections * pipeline), *words))
        measure_long_reply(scenes, given, results, "replicas 50x1", 50, given.scaled(100_000), "SENTINEL", "REPLICAS", name_of(0))


def measure_long_reply(scenes, given, results, name, connections, count, *words):
    """Also measures a server that sends cfgserver's reply without computing it, because the client needs most of the time."""
    reply = call(scenes[-1].plane.ports[0], *words, timeout=30)
    limit = start_limit(scenes[0].workspace, given, encode_reply(reply))
    for _ in range(given.runs):
        for scene in scenes:
            measure_rate(scene, results, name, connections, 1, count, *words)
        take(results["limit"], name, rate(limit, connections, 1, max(count, connections), *words))


def measure_rate(scene, results, name, connections, pipeline, count, *words):
    """Records the rate, and the CPU time of the server per reply, which can be compared on a busy machine too."""
    count = max(count, connections * pipeline)  # at least one request for each connection
    found, cost = results[scene.plane.name], Cost(scene.plane.processes[0])
    before = cost.cpu_s()
    take(found, name, rate(scene.plane.ports[0], connections, pipeline, count, *words))
    found.setdefault(f"{name} cpu us", []).append((cost.cpu_s() - before) * 1e6 / count)


def lists(planes, given, results):
    """Measures MASTERS and INFO with a thousand groups."""
    with side_by_side(planes, given.scaled(GROUPS_OF_LISTS)) as scenes:
        for name, count, words in [("masters", 400, ["SENTINEL", "MASTERS"]), ("info", 8_000, ["INFO", "sentinel"])]:
            measure_long_reply(scenes, given, results, name, 10, given.scaled(count), *words)


def take(found, name, numbers):
    for kind, number in zip(["rate", "p50", "p99"], numbers):
        found.setdefault(f"{name} {kind}", []).append(number)
