"""Measures whether data survives when a primary without persistence restarts empty.

A node must promote a replica that still has the data before all replicas have copied the empty data set."""

import itertools
import random
import statistics
import time

from measures import KEEP_FOLDER
from servers.planes import Cfgserver, Sentinel
from servers.processes import Group, Workspace, poll, say, wait_until
from servers.resp import Closed, call, section, try_call
from watch import Watch

# Time limit for a switch or the loss of all copies after the restart.
OUTCOME_SECONDS = 25
# Values of each setting. The first one is the default.
CASES = {
    "keys": [10_000, 1_000_000],
    "restart-after-ms": [0, 100, 500, 2000],
    "down-after-milliseconds": [1000, 30000],
    "refused-after-milliseconds": [0, 50],
    "repl-diskless-sync": ["yes", "no"],
    "repl-diskless-sync-delay": [0, 5],
    "repl-diskless-load": ["disabled", "on-empty-db", "swapdb"],
}
# The measured cases, each with its differences from the defaults.
BOTH = [
    {},
    {"keys": 1_000_000},
    {"repl-diskless-sync-delay": 5},
    {"restart-after-ms": 500},
    {"restart-after-ms": 2000},
]
OWN = [
    {"down-after-milliseconds": 30000},
    {"refused-after-milliseconds": 50},
    {"refused-after-milliseconds": 50, "restart-after-ms": 500},
    {"repl-diskless-sync": "no"},
    {"repl-diskless-sync": "no", "keys": 1_000_000},
    {"repl-diskless-load": "on-empty-db"},
    {"repl-diskless-load": "swapdb"},
    {"repl-diskless-load": "swapdb", "keys": 1_000_000},
]
SETTINGS = {
    Cfgserver: ("down-after-milliseconds", "refused-after-milliseconds"),
    Sentinel: ("down-after-milliseconds",),
}


class Emptied:
    """One run of a case with a new group."""

    def __init__(self, workspace, plane, case, serial):
        self.workspace, self.plane, self.case = workspace, plane, case
        self.group = Group(workspace, f"emptied{serial}", 0, self.options())
        populate(self.group.primary.port, case["keys"])
        self.group.add_replicas(workspace, 2, self.options())
        self.group.wait_in_sync(60)
        settings = [word for name in SETTINGS[type(plane)] for word in (name, case[name])]
        plane.monitor(self.group, settings)
        plane.wait_healthy([self.group])

    def options(self):
        """The options of the redis-servers for this case."""
        given = [(name, value) for name, value in self.case.items() if name.startswith("repl-")]
        return [word for name, value in given for word in (f"--{name}", str(value))]

    def run(self):
        """Returns the outcome. Times are in milliseconds since the restarted primary replied, negative before that."""
        time.sleep(random.random())
        replicas = [replica.port for replica in self.group.replicas]
        watch = Watch(self.plane.alive(), [])
        self.group.primary.process.kill()
        self.group.primary.remove_dump()
        watch.run(lambda _: False, self.case["restart-after-ms"] / 1000)
        self.group.primary.start()
        wait_until("the restarted primary replies", 10, self.group.primary.replies)
        started = time.monotonic()
        wiped = {}

        def look(_):
            for port in replicas:
                if port not in wiped and size(port) == 0:
                    wiped[port] = time.monotonic()
            return watch.times(self.group.name) or len(wiped) == len(replicas)

        watch.run(look, OUTCOME_SECONDS)
        switched = watch.times(self.group.name)
        # A switch can still follow after all replicas were emptied.
        watch.run(lambda watch: watch.times(self.group.name), 0 if switched else 2)
        switched = watch.times(self.group.name)
        primary = self.primary()
        saved = poll(3, lambda: size(primary) >= self.case["keys"])
        return {
            "saved": bool(saved),
            "switched": round((min(switched) - started) * 1000, 1) if switched else None,
            "wiped": round((min(wiped.values()) - started) * 1000, 1) if wiped else None,
        }

    def primary(self):
        return int(call(self.plane.alive()[0], "SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.group.name)[1])

    def close(self):
        self.plane.remove(self.group)
        self.group.close()
        self.workspace.forget_ended()


def populate(port, keys):
    """Creates keys with values of 16 bytes. Called before the replicas are added, so that they copy all keys at once."""
    script = "for i = 1, ARGV[1] do redis.call('SET', 'key:' .. i, 'value:0123456789') end"
    reply = call(port, "EVAL", script, 0, keys, timeout=60)
    if reply is not None:
        raise RuntimeError(f"EVAL: {reply}")


def size(port):
    found = try_call(port, "DBSIZE")
    return found if isinstance(found, int) else -1


def cases(plane, only):
    """The cases for one system, or all combinations of the values in `only`."""
    usual = {name: values[0] for name, values in CASES.items()}
    if only:
        values = [only.get(name, [usual[name]]) for name in CASES]
        return [dict(zip(CASES, combination)) for combination in itertools.product(*values)]
    return [usual | case for case in BOTH + (OWN if plane is Cfgserver else [])]


def measure(planes, runs, failed, only=None):
    """Measures all cases."""
    results, serial = [], 0
    for kind in planes:
        with Workspace(KEEP_FOLDER) as workspace:
            version = redis_version(workspace)
            plane = kind(workspace)
            plane.start()
            for case in cases(kind, only):
                say(f"measuring {kind.name}: {case}")
                found = []
                for _ in range(runs):
                    serial += 1
                    try:
                        emptied = Emptied(workspace, plane, case, serial)
                        try:
                            found.append(emptied.run())
                        finally:
                            emptied.close()
                    except (RuntimeError, OSError, Closed) as error:
                        if "time limit of the comparison" in str(error):
                            raise
                        failed.append(f"{case}: {error}")
                say(f"    {found}")
                results.append({"redis": version, "plane": kind.name, "case": case, "runs": found})
    return results


def redis_version(workspace):
    group = Group(workspace, "version", 0)
    version = section(call(group.primary.port, "INFO", "server")).get("redis_version", "?")
    group.close()
    return version


def shown(numbers):
    numbers = [number for number in numbers if number is not None]
    if not numbers:
        return "-"
    return f"{statistics.median(numbers):.0f} ({min(numbers):.0f}-{max(numbers):.0f})"


def lines(results):
    """Returns the table, and whether all data was saved in the cases in which replicas wait seconds before they copy."""
    versions = sorted({result["redis"] for result in results})
    out = [f"Redis {', '.join(versions)}; milliseconds since the restarted primary replied, median (lowest-highest)", ""]
    out.append("| " + " | ".join(["", *CASES, "saved", "switched", "first replica empty"]) + " |")
    out.append("|" + "---|" * (len(CASES) + 4))
    reached = True
    for result in results:
        runs, case = result["runs"], result["case"]
        saved = sum(run["saved"] for run in runs)
        cells = [result["plane"], *map(str, case.values()), f"{saved} of {len(runs)}",
                 shown([run["switched"] for run in runs]), shown([run["wiped"] for run in runs])]
        out.append("| " + " | ".join(cells) + " |")
        late = result["plane"] == Cfgserver.name and case["repl-diskless-sync-delay"] > 0
        reached &= not late or case["repl-diskless-sync"] == "no" or saved == len(runs)
    return out, reached
