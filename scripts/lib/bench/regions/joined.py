"""Measures joined pools beside a plain replica. The first region decides, and the keeper of the other one has the relays."""

import json
import os
import statistics
import subprocess
import time

import places
from link import ONE_WAY_S
from scene import REGIONS, Instance, Scene
from servers.processes import Cost, wait_until
from servers.resp import Connection

KEYS, BURST, LATENCIES, CONFLICTS = 1_000_000, 2_000_000, 2_000, 200
CUT_S, CUT_BYTES_PER_S, CUT_VALUE = 600, 10 << 20, "x" * 10_000
QUIET_S = 60
KEEPER_PORT = 6390
FILL = "for number = ARGV[1], ARGV[1] + 9999 do redis.call('SET', 'old:' .. number, number) end"


class Joined(Scene):
    """A node, a keeper in each region, and pairs of primaries. The first primary has `keys` keys before the pools are joined."""

    def __init__(self, binary, pairs, keys=0):
        super().__init__(binary, pairs, {"bj": 1, "nj": 0})
        self.keys, self.down_after_ms = keys, 30_000

    def start_groups(self):
        self.pairs = []
        for number in range(len(self.names)):
            pair = [Instance(self.workspace, region, number, options=["--hz", "1"]) for region in REGIONS]
            wait_until("the primaries reply", 30, lambda: all(side.replies() for side in pair))
            self.pairs.append(pair)
        for first in range(0, self.keys, 10_000):
            self.pairs[0][0].try_call("EVAL", FILL, 0, first)

    def sections(self):
        text = f"[joined.both]\npools = {json.dumps(REGIONS)}\n"
        for side, region in enumerate(REGIONS):
            servers = (f'{{ name = "s{number}", instances = ["{pair[side].address()}"] }}' for number, pair in enumerate(self.pairs))
            text += f"[pools.{region}]\nservers = [{', '.join(servers)}]\n"
        return text

    def before_apply(self):
        self.keepers = [self.workspace.start(f"keeper-{region}", places.command(
            region, self.binary, "keeper", "--listen", f"{network}.0.9:{KEEPER_PORT}", "--node", self.nodes[0].address(),
            "--dir", os.path.join(self.workspace.folder, f"keeper-{region}"), "--node-user", "operator",
            "--node-password-file", self.secret)) for region, network in places.NETWORKS.items()]
        wait_until("both keepers are heard", 30, lambda: str(self.nodes[0].try_call("CFG", "KEEPER", "LIST")).count('"address"') == 2)

    def wait_started(self):
        def is_level():
            time.sleep(0.2)
            row = json.loads(self.cli(REGIONS[0], "joined", "--json"))[0]
            return row["running"] == row["pairs"] and row["filling"] == 0

        wait_until("all relays run", 600, is_level)

    def filled_per_s(self):
        with open(self.keepers[1].log, encoding="utf-8") as log:
            # The second wording is that of 0.4.0.
            line = next(line for line in log if "initial sync complete" in line or "all keys are copied" in line)
        fields = dict(word.split("=") for word in line.split() if "=" in word)
        return round(int(fields["keys"]) * 1_000 / int(fields["ms"]))


class Way:
    """From an instance to one that gets its writes."""

    def __init__(self, source, target):
        self.source, self.target = source, target
        self.write, self.read = connect(source), connect(target)
        self.key, self.number = f"from {source.region}", 0

    def send(self):
        self.number += 1
        self.write.call("SET", self.key, self.number)

    def has_arrived(self):
        return self.read.call("GET", self.key) == str(self.number)

    def latency_us(self):
        started = time.perf_counter()
        self.send()
        # A reader that asks all the time would take a core from those who pass the write on.
        time.sleep(ONE_WAY_S * 0.9)
        while not self.has_arrived():
            pass
        return round((time.perf_counter() - started) * 1e6)

    def wait_level(self):
        self.send()
        wait_until("the other region has it all", 3_000, self.has_arrived)


def connect(instance):
    with instance.host.network():
        return Connection(instance.port, 60.0, instance.host.address)


def plain_way(scene):
    """A primary in the second region, whose backlog holds all writes of a cut, and its replica."""
    number = len(scene.pairs)
    options = ["--repl-backlog-size", "8gb", "--client-output-buffer-limit", "replica 0 0 0"]
    primary = Instance(scene.workspace, REGIONS[1], number, options=options)
    replica = Instance(scene.workspace, REGIONS[0], number, primary)
    wait_until("the replica is in sync", 60, lambda: replica.replicates_from(primary))
    return Way(primary, replica)


def burst(way, relay, count):
    """Processor time for each write: of the relay, and of the instance that applies it, against the one that took it."""
    costs = [Cost(process) for process in (relay, way.source.process, way.target.process)]
    before = [cost.cpu_s() for cost in costs]
    words = ["redis-benchmark", "-h", way.source.host.address, "-p", way.source.port, "-n", count, "-c", 4, "-P", 64,
             "-r", 100_000, "-t", "set"]
    subprocess.run(places.command(way.source.region, *map(str, words)), check=True, stdout=subprocess.DEVNULL)
    way.wait_level()
    used, source, target = (cost.cpu_s() - then for cost, then in zip(costs, before))
    return round(used * 1e6 / count, 1), round(target / max(source, 0.01), 1)


def round_trips_until_equal(way, number):
    """Both regions append to one key at the same moment, which only a copy settles."""
    sides, key = (way.write, way.read), f"both:{number}"
    for side, letter in zip(sides, "ab"):
        side.call("APPEND", key, letter)
    started = time.perf_counter()
    while [side.call("GET", key) for side in sides] != ["ab", "ab"]:
        time.sleep(0.001)
    seconds = time.perf_counter() - started
    time.sleep(0.1)
    return round(seconds / (2 * ONE_WAY_S), 2)


def cut(scene, way, seconds):
    """Cuts the link while clients write. Returns the seconds from its return until the other region has all writes."""
    scene.link.tell("cut")
    started, sent = time.monotonic(), 0
    while time.monotonic() - started < seconds:
        way.write.call("SET", f"k{sent % 1000}", CUT_VALUE)
        sent += 1
        time.sleep(max(0, started + sent * len(CUT_VALUE) / CUT_BYTES_PER_S - time.monotonic()))
    scene.link.tell("open")
    back = time.monotonic()
    way.wait_level()
    return round(time.monotonic() - back, 1)


def measure(binary, scale):
    def scaled(count):
        return max(1, int(count * scale))

    with Joined(binary, 1, max(scaled(KEYS), 100_000)) as scene:
        (decider, follower), relay = scene.pairs[0], scene.keepers[1]
        ways = {"plain replica": plain_way(scene), "from the decider": Way(decider, follower), "to the decider": Way(follower, decider)}
        found = {"filled, keys/s": scene.filled_per_s(), **{name: {} for name in ways}}
        rounds = [[way.latency_us() for way in ways.values()] for _ in range(scaled(LATENCIES))]
        for name, latencies in zip(ways, map(sorted, zip(*rounds))):
            found[name]["write visible, us"] = statistics.median(latencies)
            found[name]["write visible, 99.9 %, us"] = latencies[len(latencies) * 999 // 1000]
        found["round trips until equal"] = [round_trips_until_equal(ways["from the decider"], number) for number in range(scaled(CONFLICTS))]
        for name in ["from the decider", "to the decider"]:
            found[name]["cpu of the relay, us"], found[name]["cpu of the instance, times"] = burst(ways[name], relay, scaled(BURST))
        # One after the other: they would share the link.
        for name in ["to the decider", "plain replica"]:
            found[name]["caught up after s"] = cut(scene, ways[name], scaled(CUT_S))
        found["most memory of the keeper, MiB"] = round(Cost(relay).most_memory_mib())
        return found


def quiet(binary, pairs, scale):
    """Both keepers keep as many groups. Only one has the relays."""
    with Joined(binary, pairs) as scene:
        seconds, costs = max(1, QUIET_S * scale), [Cost(keeper) for keeper in scene.keepers]
        time.sleep(seconds / 4)
        before = [cost.cpu_s() for cost in costs]
        time.sleep(seconds)
        return {name: {"cpu %": round((cost.cpu_s() - then) * 100 / seconds, 1), "memory MiB": round(cost.memory_mib())}
                for name, cost, then in zip(["keeper without relays", "keeper with the relays"], costs, before)}
