"""Measures a replica that gets its data through a keeper, beside one that copies its primary itself, with real Redis."""

import concurrent.futures
import os
import shutil
import signal
import subprocess
import time

import quiet_keeper
from scene import KEEP_FOLDER, Cfgserver
from servers.processes import LOCALHOST, Redis, Workspace, wait_until
from servers.resp import Connection, call, section

# Addresses of the loopback network stand for hosts in two regions.
HERE, THERE = "127.0.1.7", "127.0.1.8"
LATENCIES, BURST, VALUE = 4_000, 1_000_000, 200
AWAY_S, AWAY_BYTES_PER_S, AWAY_VALUE = 600, 10 << 20, "x" * 10_000
LOSSES = 5


class Pair:
    """A primary here and a replica there."""

    def __init__(self, workspace):
        self.primary = Redis(workspace, options=on(HERE))
        wait_until("the primary replies", 10, self.primary.replies)
        self.replica = Redis(workspace, options=[*on(THERE), "--replicaof", HERE, str(self.primary.port)])
        wait_until("the replica is in sync", 20, lambda: self.replica.follows(self.primary.port))
        self.write, self.read = Connection(self.primary.port), Connection(self.replica.port)

    def latency_us(self, number):
        """Writes a value, and reads it from the replica until it is there."""
        started = time.perf_counter()
        self.write.call("SET", "k", number)
        while self.read.call("GET", "k") != str(number):
            pass
        return round((time.perf_counter() - started) * 1e6)

    def offset(self, redis):
        return int(section(call(redis.port, "INFO", "replication")).get("master_repl_offset", 0))

    def burst(self, count):
        """The rate in MB/s at which the replica gets what many clients write."""
        before, started = self.offset(self.primary), time.monotonic()
        words = ["redis-benchmark", "-p", self.primary.port, "-n", count, "-c", 8, "-P", 64, "-d", VALUE, "-r", 100_000, "-q",
                 "-t", "set"]
        subprocess.run(list(map(str, words)), check=True, stdout=subprocess.DEVNULL)
        written = self.offset(self.primary)
        wait_until("the replica has it all", 120, lambda: self.offset(self.replica) >= written)
        return round((written - before) / 1e6 / (time.monotonic() - started), 1)

    def copies(self):
        return int(section(call(self.primary.port, "INFO", "stats"))["sync_full"])

    def away(self, seconds):
        """Stops the replica while clients write. Returns how many copies of all data that costs, and the time to catch up."""
        copies = self.copies()
        self.replica.process.signal(signal.SIGSTOP)
        started, sent = time.monotonic(), 0
        while time.monotonic() - started < seconds:
            self.write.call("SET", f"k{sent % 1000}", AWAY_VALUE)
            sent += 1
            time.sleep(max(0, started + sent * len(AWAY_VALUE) / AWAY_BYTES_PER_S - time.monotonic()))
        self.replica.process.signal(signal.SIGCONT)
        back, written = time.monotonic(), self.offset(self.primary)

        def is_there():
            info = self.replica.info("replication")
            return info.get("master_link_status") == "up" and int(info.get("slave_repl_offset", 0)) >= written

        wait_until("the replica has what it missed", 600, is_there)
        return self.copies() - copies, round(time.monotonic() - back, 1)


def on(host):
    return ["--bind", "127.0.0.1", host, "--replica-announce-ip", host]


class Kept:
    """A node and a keeper for a pair."""

    def __init__(self, workspace, pair):
        self.plane, self.port = Cfgserver(workspace, [LOCALHOST]), workspace.port()
        self.plane.start()
        self.plane.apply(f'[zones]\na = "{HERE}/32"\nb = "{THERE}/32"\n[regions]\nbj = ["a"]\nnj = ["b"]\n[groups.one]\n'
                         f'instances = ["{HERE}:{pair.primary.port}", "{THERE}:{pair.replica.port}"]\n', 30)
        self.folder = os.path.join(workspace.folder, "keeper")
        self.start()
        wait_until("the replica follows the keeper", 30, lambda: pair.replica.follows(self.port))

    def start(self):
        self.process = self.plane.start_keeper(f"{HERE}:{self.port}")

    def lose(self, pair, number):
        """Ends the keeper, its disk gone, and starts an empty one. Returns the time until the replica has fresh data."""
        wait_until("the replica follows the keeper", 90, lambda: pair.replica.follows(self.port))
        self.process.kill()
        shutil.rmtree(self.folder)
        started = time.monotonic()
        self.start()
        pair.write.call("SET", "k", f"lost {number}")
        wait_until("the replica has fresh data", 60, lambda: pair.read.call("GET", "k") == f"lost {number}")
        return round(time.monotonic() - started, 2)


def measure(planes, given, results):
    if Cfgserver not in planes:
        return
    with Workspace(KEEP_FOLDER) as workspace:
        pairs = {"direct": Pair(workspace), "keeper": Pair(workspace)}
        kept = Kept(workspace, pairs["keeper"])
        found = {name: {} for name in pairs}
        results[Cfgserver.name].update(found)
        for number in range(given.scaled(LATENCIES)):
            for name, pair in pairs.items():
                found[name].setdefault("write visible, us", []).append(pair.latency_us(number))
        for measured in found.values():
            latencies = sorted(measured["write visible, us"])
            measured["write visible, 99.9 %, us"] = latencies[len(latencies) * 999 // 1000]
        for _ in range(given.runs):
            for name, pair in pairs.items():
                found[name].setdefault("MB/s", []).append(pair.burst(given.scaled(BURST)))
        results[Cfgserver.name]["lost with its disk, fresh data after s"] = [
            kept.lose(pairs["keeper"], number) for number in range(given.scaled(LOSSES))]
        wait_until("the replica follows the keeper", 90, lambda: pairs["keeper"].replica.follows(kept.port))
        # Both at the same time: it takes long.
        with concurrent.futures.ThreadPoolExecutor(len(pairs)) as pool:
            away = {name: pool.submit(pair.away, given.scaled(AWAY_S)) for name, pair in pairs.items()}
        for name, ended in away.items():
            found[name]["copies after being away"], found[name]["caught up after s"] = ended.result()
    groups = given.scaled(quiet_keeper.GROUPS)
    results[Cfgserver.name][f"{groups} quiet groups"] = quiet_keeper.measure(groups, given.scaled(quiet_keeper.SECONDS))
