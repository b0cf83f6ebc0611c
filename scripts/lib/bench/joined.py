"""Measures joined pools beside a plain replica, with real Redis on loopback."""

import os
import signal
import subprocess
import time

from keeper import AWAY_BYTES_PER_S, AWAY_S, AWAY_VALUE, HERE, LATENCIES, THERE, Pair, on
from processes import Redis, Workspace, wait_until
from quiet_keeper import start_node
from resp import Connection, call, section, try_call
from scene import Cfgserver, Cost

KEYS, BURST = 1_000_000, 2_000_000
FILL = "for number = ARGV[1], ARGV[1] + 9999 do redis.call('SET', 'old:' .. number, number) end"


class Joined:
    """A node, and a primary and a keeper in each region. The first region decides, and the keeper of the other one has the relay."""

    def __init__(self, workspace):
        self.workspace, self.node = workspace, start_node(workspace)
        self.sides = [Redis(workspace, options=[*on(host), "--repl-backlog-size", "256mb"]) for host in (HERE, THERE)]
        for redis in self.sides:
            wait_until("a primary replies", 10, redis.replies)
        self.clients = [Connection(redis.port) for redis in self.sides]
        self.keepers = [workspace.start(f"keeper-{host}", [
            Cfgserver.binary, "keeper", "--listen", f"{host}:{workspace.port()}", "--dir", os.path.join(workspace.folder, host),
            "--node", f"127.0.0.1:{self.node}"]) for host in (HERE, THERE)]

    def fill(self, keys):
        """Joins the pools. Returns how many keys a second the empty one gets."""
        for first in range(0, keys, 10_000):
            self.clients[0].call("EVAL", FILL, 0, first)
        file = os.path.join(self.workspace.folder, "fleet.toml")
        with open(file, "w", encoding="ascii") as text:
            text.write(f'[zones]\na = "{HERE}/32"\nb = "{THERE}/32"\n[regions]\nbj = ["a"]\nnj = ["b"]\n'
                       '[joined.both]\npools = ["bj", "nj"]\n')
            for name, host, redis in zip(("bj", "nj"), (HERE, THERE), self.sides):
                text.write(f'[pools.{name}]\nservers = [{{ name = "s1", instances = ["{host}:{redis.port}"] }}]\n')
        wait_until("both keepers are heard", 30, lambda: str(try_call(self.node, "CFG", "KEEPER", "LIST")).count('"address"') == 2)
        with subprocess.Popen([Cfgserver.binary, "apply", file, "--yes", "--node", f"127.0.0.1:{self.node}"], stdout=subprocess.DEVNULL):
            wait_until("the filling begins", 60, lambda: self.clients[1].call("DBSIZE") > 2)
            started, before = time.monotonic(), self.clients[1].call("DBSIZE")
            wait_until("all keys are there", 600, lambda: self.clients[1].call("DBSIZE") >= keys)
            return round((keys - before) / (time.monotonic() - started))

    def latency_us(self, side, number):
        started = time.perf_counter()
        self.clients[side].call("SET", f"from {side}", number)
        while self.clients[1 - side].call("GET", f"from {side}") != str(number):
            pass
        return round((time.perf_counter() - started) * 1e6)

    def wait_level(self, side):
        mark = str(time.monotonic())
        self.clients[side].call("SET", "last", mark)
        wait_until("the other region has it all", 600, lambda: self.clients[1 - side].call("GET", "last") == mark)

    def burst(self, side, count):
        """Processor time for each write: of the relay, and of the instance that applies it, against the one that took it."""
        relay = Cost(self.keepers[1])
        before = [relay.cpu_s(), *map(cpu_s, self.sides)]
        words = ["redis-benchmark", "-p", self.sides[side].port, "-n", count, "-c", 4, "-P", 64, "-r", 100_000, "-q", "-t", "set"]
        subprocess.run(list(map(str, words)), check=True, stdout=subprocess.DEVNULL)
        self.wait_level(side)
        used, *instances = (now - then for now, then in zip([relay.cpu_s(), *map(cpu_s, self.sides)], before))
        return round(used * 1e6 / count, 1), round(instances[1 - side] / instances[side], 1)

    def away(self, seconds):
        """Stops the node, and with it the relay, while the second region writes. Returns the time to catch up, and the memory."""
        node = int(section(call(self.node, "INFO", "server"))["process_id"])
        os.kill(node, signal.SIGSTOP)
        started, sent = time.monotonic(), 0
        while time.monotonic() - started < seconds:
            self.clients[1].call("SET", f"k{sent % 1000}", AWAY_VALUE)
            sent += 1
            time.sleep(max(0, started + sent * len(AWAY_VALUE) / AWAY_BYTES_PER_S - time.monotonic()))
        os.kill(node, signal.SIGCONT)
        back = time.monotonic()
        self.wait_level(1)
        with open(f"/proc/{self.keepers[1].child.pid}/status", encoding="ascii") as status:
            peak = next(int(line.split()[1]) for line in status if line.startswith("VmHWM"))
        return round(time.monotonic() - back, 1), peak >> 10


def cpu_s(redis):
    info = section(call(redis.port, "INFO", "cpu"))
    return float(info["used_cpu_sys"]) + float(info["used_cpu_user"])


def measure(planes, given, results):
    if Cfgserver not in planes:
        return
    workspace, found = Workspace(), results[Cfgserver.name]
    try:
        plain, joined = Pair(workspace), Joined(workspace)
        found["filled, keys/s"] = joined.fill(max(given.scaled(KEYS), 100_000))
        ways = {"plain replica": plain.latency_us,
                "from the decider": lambda number: joined.latency_us(0, number),
                "to the decider": lambda number: joined.latency_us(1, number)}
        for number in range(given.scaled(LATENCIES)):
            for name, latency_us in ways.items():
                found.setdefault(name, {}).setdefault("write visible, us", []).append(latency_us(number))
        for name in ways:
            latencies = sorted(found[name]["write visible, us"])
            found[name]["write visible, 99.9 %, us"] = latencies[len(latencies) * 999 // 1000]
        for side, name in enumerate(list(ways)[1:]):
            found[name]["cpu of the relay, us"], found[name]["cpu of the instance, times"] = joined.burst(side, given.scaled(BURST))
        found["caught up after s"], found["most memory of the keeper, MiB"] = joined.away(given.scaled(AWAY_S))
    finally:
        workspace.close(keep_folder=bool(os.environ.get("CFGSERVER_BENCH_KEEP")))
