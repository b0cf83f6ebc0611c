"""The measurements without a proxy. Each returns raw numbers, in milliseconds unless the name says otherwise."""

import os
import random
import signal
import time

from servers.planes import Cfgserver
from servers.processes import Group, Workspace, keys_missing, wait_until
from servers.resp import call
from watch import Watch
from writer import Writer

SETTINGS = ("down-after-milliseconds", 1000)
EVENT_SECONDS = 30
# Longest random pause before a run, so that the runs do not all start at the same phase of a timer.
JITTER_SECONDS = 1.0
KEEP_FOLDER = bool(os.environ.get("CFGSERVER_COMPARE_KEEP"))


class Scene:
    """New nodes with new groups, for use in a `with` block."""

    def __init__(self, plane_type, count, replicas, label="group"):
        self.plane_type, self.count, self.replicas, self.label = plane_type, count, replicas, label

    def __enter__(self):
        self.workspace = Workspace(KEEP_FOLDER)
        try:
            self.groups = [Group(self.workspace, f"{self.label}{number}", self.replicas) for number in range(self.count)]
            for group in self.groups:
                group.wait_in_sync()
            self.plane = self.plane_type(self.workspace)
            self.plane.start()
            for group in self.groups:
                self.plane.monitor(group, SETTINGS)
            self.plane.wait_healthy(self.groups)
            return self
        except BaseException:
            self.workspace.close()
            raise

    def __exit__(self, *_):
        self.workspace.close()

    def watch(self, group):
        return Watch(self.plane.alive(), [replica.port for replica in group.replicas])

    def done_with(self, group):
        self.plane.remove(group)
        group.close()
        self.workspace.forget_ended()


def ms(seconds):
    return round(seconds * 1000, 1)


def primary_lost(plane_type, runs, how):
    """Ends or stops one primary after the other with a signal."""
    result = {"first": [], "last": [], "spread": [], "lead": [], "early": 0}
    with Scene(plane_type, runs, 2) as scene:
        for group in scene.groups:
            time.sleep(random.random() * JITTER_SECONDS)
            watch = scene.watch(group)
            started = time.monotonic()
            group.primary.process.signal(how)
            everywhere = lambda watch: len(watch.times(group.name)) == len(watch.nodes)
            if not watch.run(everywhere, EVENT_SECONDS):
                raise TimeoutError(f"{scene.plane.name}: no +switch-master on every node for {group.name}")
            first, last = watch.first(group.name), watch.last(group.name)
            promoted = watch.candidates[watch.new_port(group.name)].first_master
            result["first"].append(ms(first - started))
            result["last"].append(ms(last - started))
            result["spread"].append(ms(last - first))
            result["lead"].append(ms(first - promoted) if promoted else None)
            result["early"] += watch.announced_early(group.name)
            watch.close()
            scene.done_with(group)
    return result


def killed(plane_type, runs):
    return primary_lost(plane_type, runs, signal.SIGKILL)


def hung(plane_type, runs):
    return primary_lost(plane_type, runs, signal.SIGSTOP)


def planned(plane_type, runs):
    """Sends SENTINEL FAILOVER while a client writes."""
    result = {"first": [], "last": [], "lost": [], "acknowledged": [], "pause": [], "early": 0}
    with Scene(plane_type, runs, 2) as scene:
        for group in scene.groups:
            writer = Writer(scene.plane.ports[0], group.name)
            time.sleep(0.3 + random.random() * JITTER_SECONDS)
            watch = scene.watch(group)
            started = time.monotonic()
            reply = call(scene.plane.ports[1], "SENTINEL", "FAILOVER", group.name, timeout=10)
            if reply != "OK":
                raise RuntimeError(f"{scene.plane.name}: SENTINEL FAILOVER: {reply}")
            everywhere = lambda watch: len(watch.times(group.name)) == len(watch.nodes)
            if not watch.run(everywhere, EVENT_SECONDS):
                raise TimeoutError(f"{scene.plane.name}: no +switch-master on every node for {group.name}")
            new_port = watch.new_port(group.name)
            # Until the old primary is a replica, it can still acknowledge writes that will be lost.
            wait_until("the old primary follows", 30, lambda: group.primary.follows(new_port))
            time.sleep(0.3)
            acknowledged, pause = writer.finish()
            result["first"].append(ms(watch.first(group.name) - started))
            result["last"].append(ms(watch.last(group.name) - started))
            result["acknowledged"].append(len(acknowledged))
            result["lost"].append(keys_missing(new_port, acknowledged))
            result["pause"].append(ms(pause))
            result["early"] += watch.announced_early(group.name)
            watch.close()
            scene.done_with(group)
    return result


def many(plane_type, runs, count=50):
    """Kills the primaries of all groups at once."""
    result = {"last": [], "median": []}
    for _ in range(runs):
        with Scene(plane_type, count, 1) as scene:
            time.sleep(random.random() * JITTER_SECONDS)
            watch = Watch(scene.plane.ports, [])
            names = [group.name for group in scene.groups]
            started = time.monotonic()
            for group in scene.groups:
                group.primary.process.signal(signal.SIGKILL)
            everyone = lambda watch: all(watch.times(name) for name in names)
            if not watch.run(everyone, 2 * EVENT_SECONDS):
                raise TimeoutError(f"{scene.plane.name}: not every group was switched")
            firsts = sorted(watch.first(name) - started for name in names)
            result["last"].append(ms(firsts[-1]))
            result["median"].append(ms(firsts[len(firsts) // 2]))
            watch.close()
    return result


def leader_killed(runs):
    """Kills the leader, and measures the time until the next write is acknowledged."""
    result = {"write": []}
    with Scene(Cfgserver, 1, 1) as scene:
        plane, group = scene.plane, scene.groups[0]
        for _ in range(runs):
            leader = plane.leader()
            time.sleep(random.random() * JITTER_SECONDS)
            started = time.monotonic()
            plane.processes[leader].kill()
            result["write"].append(ms(plane.set_until_accepted(group.name, "parallel-syncs", 1, timeout_s=6) - started))
            plane.start_node(leader)
            plane.wait_replies(leader)
            plane.wait_healthy([group])
    return result


def leader_and_primary(runs):
    """Kills the leader and a primary at the same time."""
    result = {"first": [], "last": [], "early": 0}
    with Scene(Cfgserver, runs, 2) as scene:
        plane = scene.plane
        for group in scene.groups:
            leader = plane.leader()
            survivors = [port for node, port in enumerate(plane.ports) if node != leader]
            time.sleep(random.random() * JITTER_SECONDS)
            watch = Watch(survivors, [replica.port for replica in group.replicas])
            started = time.monotonic()
            plane.processes[leader].signal(signal.SIGKILL)
            group.primary.process.signal(signal.SIGKILL)
            everywhere = lambda watch: len(watch.times(group.name)) == len(watch.nodes)
            if not watch.run(everywhere, EVENT_SECONDS):
                raise TimeoutError(f"no +switch-master on every survivor for {group.name}")
            result["first"].append(ms(watch.first(group.name) - started))
            result["last"].append(ms(watch.last(group.name) - started))
            result["early"] += watch.announced_early(group.name)
            watch.close()
            plane.processes[leader].kill()
            scene.done_with(group)
            plane.start_node(leader)
            plane.wait_replies(leader)
            plane.wait_healthy([one for one in scene.groups if one.primary.process.running()])
    return result
