"""The partition of a layout, and random faults.

They keep the fault model of `confirming-replicas`: at most N instances restart until the group has been whole for ten seconds."""

import os
import random
import time
from collections.abc import Collection

from partitions.deployment import PartitionedDeployment
from partitions.network import Link
from partitions.run import Soak
from servers.planes import Cfgserver
from servers.resp import section
from stories.instance import Instance

PARTITION_S = 20
MOST_FAULTS_PER_ROUND = 4
WHOLE_S = 10
# What an append-only file lacks after a power cut.
UNSYNCED_S = 0.8
# Ranges of the pause after a fault: shorter than down-after, within a failover, and long enough for a whole failover.
PAUSES_S = ((0.0, 2.0), (2.0, 8.0), (8.0, 14.0))


class Faults:
    """Injects faults, counts them, and adds each to the log of the run."""

    def __init__(self, deployment: PartitionedDeployment) -> None:
        self.deployment, self.network, self.plane = deployment, deployment.network, deployment.plane
        self.count = 0
        # Only these are restarted, so that a server that exits on its own fails the run.
        self.killed_instances: list[Instance] = []
        self.killed_nodes: list[int] = []
        self.restarted: set[int] = set()
        """The ports of the instances that were killed since the group was last whole."""

    def partition(self, side: Collection[int]) -> None:
        leader = self._leader()
        self.network.partition(side)
        where = "" if leader is None else f"; the leader is on host {self.deployment.run.layout.node_hosts[leader]}"
        self._injected(f"partition: hosts {sorted(side)} from all others{where}")

    def cut(self, link: Link) -> None:
        self.network.cut(link)
        self._injected(f"cut: the link between hosts {link[0]} and {link[1]}")

    def heal(self) -> None:
        self.network.heal()
        self.deployment.note("healed the network")

    def kill_instance(self, instance: Instance) -> None:
        if self._may_kill(instance):
            instance.kill()
            self.killed_instances.append(instance)
            self._injected(f"killed redis {instance.port}")

    def restart_at_once(self, instance: Instance) -> None:
        """Kills an instance under a service manager."""
        if self._may_kill(instance):
            instance.kill()
            instance.start()
            self._injected(f"killed and restarted redis {instance.port}")

    def cut_power(self, instance: Instance) -> None:
        """Silences an instance's host, kills the instance and the node there, and takes the last moment from its append-only file."""
        if not self._may_kill(instance):
            return
        sizes = {file: file.stat().st_size for file in instance.folder.glob("appendonlydir/*.incr.aof")}
        self.deployment.sleep(UNSYNCED_S)
        host = self.deployment.instances.index(instance) + 1
        for other in self.network.hosts.keys() - {host}:
            self.network.cut((host, other))
        instance.kill()
        self.killed_instances.append(instance)
        for node, node_host in enumerate(self.deployment.run.layout.node_hosts):
            if node_host == host and node not in self.killed_nodes:
                self.plane.processes[node].kill()
                self.killed_nodes.append(node)
        for file, size in sizes.items():
            if file.exists():
                os.truncate(file, size)
        self._injected(f"power cut: host {host}, with redis {instance.port}")

    def await_whole_group(self) -> None:
        """Waits until the group has recovered. If instances have restarted, also until it has stayed so for long enough to allow others."""
        self.deployment.await_recovery()
        since = time.monotonic()
        while self.restarted and time.monotonic() - since < WHOLE_S:
            self.deployment.sleep(0.5)
            if not self.deployment.topology().is_healthy():
                self.deployment.await_recovery()
                since = time.monotonic()
        self.restarted.clear()

    def _may_kill(self, instance: Instance) -> bool:
        if not instance.is_up() or len(self.restarted | {instance.port}) > self.deployment.run.layout.confirmations:
            return False
        if instance.is_primary():
            self.deployment.expect(f"redis {instance.port} has a complete AOF", lambda: has_complete_aof(instance))
        self.restarted.add(instance.port)
        return True

    def kill_leader(self) -> None:
        if (leader := self._leader()) is not None and leader not in self.killed_nodes:
            self.plane.processes[leader].kill()
            self.killed_nodes.append(leader)
            self._injected(f"killed the leader, node {self.plane.ports[leader]}")

    def restart_instances(self) -> None:
        while self.killed_instances:
            instance = self.killed_instances.pop()
            instance.start()
            self.deployment.note(f"restarted redis {instance.port}")

    def restart_nodes(self) -> None:
        while self.killed_nodes:
            node = self.killed_nodes.pop()
            self.plane.start_node(node)
            self.deployment.note(f"restarted node {self.plane.ports[node]}")

    def _leader(self) -> int | None:
        number = self.plane.leader_or_none() if isinstance(self.plane, Cfgserver) else None
        return number - 1 if number else None

    def _injected(self, text: str) -> None:
        self.count += 1
        self.deployment.note(text)


def has_complete_aof(instance: Instance) -> bool:
    """After a full resync, the file lacks the new data until it has been rewritten."""
    info = section(instance.call("INFO", "persistence"))
    return info["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0"


def partition_once(faults: Faults) -> None:
    faults.partition(faults.deployment.run.layout.cut_off)
    faults.deployment.sleep(PARTITION_S)
    faults.heal()


def inject_randomly(faults: Faults, soak: Soak) -> None:
    """Runs rounds of a few faults. A failover may rightly wait for the end of a fault, so each round ends by undoing all of them."""
    deployment = faults.deployment
    chance = random.Random(f"{soak.seed} {deployment.run.layout.name}")
    deadline = time.monotonic() + soak.seconds
    while time.monotonic() < deadline:
        for _ in range(chance.randint(1, MOST_FAULTS_PER_ROUND)):
            if time.monotonic() < deadline:
                inject_one(faults, chance)
                deployment.sleep(chance.uniform(*chance.choice(PAUSES_S)))
                # A server may return, or the network heal, while other faults last.
                if chance.random() < 0.4:
                    chance.choice([faults.restart_instances, faults.restart_instances, faults.restart_nodes, faults.heal])()
        faults.heal()
        faults.restart_instances()
        faults.restart_nodes()
        # Some rounds begin while the group is still being repaired.
        if chance.random() < 0.3:
            deployment.sleep(chance.uniform(0, 3))
        else:
            faults.await_whole_group()


def inject_one(faults: Faults, chance: random.Random) -> None:
    """Draws the same numbers whichever instance is the primary, so that a seed always gives the same kinds of faults."""
    deployment = faults.deployment
    hosts = list(deployment.network.hosts)
    primary = deployment.last_writable()
    primary_host = deployment.instances.index(primary) + 1
    others = chance.sample([host for host in hosts if host != primary_host], len(hosts) - 1)
    match chance.choice(["isolate", "isolate", "partition", "partition", "primary's link", "link", "primary", "instance", "leader",
                         "restart", "restart", "power cut", "power cut", "replica's power cut"]):
        case "isolate":
            faults.partition([primary_host])
        case "partition":
            faults.partition(chance.sample(hosts, chance.randint(1, len(hosts) - 1)))
        case "primary's link":
            faults.cut((primary_host, others[0]))
        case "link":
            faults.cut((others[0], others[1]))
        case "primary":
            faults.kill_instance(primary)
        case "instance":
            faults.kill_instance(chance.choice(deployment.instances))
        case "restart":
            faults.restart_at_once(primary)
        case "power cut":
            faults.cut_power(primary)
        case "replica's power cut":
            faults.cut_power(chance.choice(deployment.instances))
        case "leader":
            faults.kill_leader()
