"""The two control planes, cfgserver and Redis Sentinel, with the same interface: nodes that monitor groups."""

import os
import subprocess
import time
from collections.abc import Sequence

from servers.processes import LOCALHOST, Host, Server, Workspace, poll, wait_until
from servers.resp import Closed, call, fields, section, try_call

NODES = 3
QUORUM = 2
SETTLE_SECONDS = 60
WRITE_SECONDS = 30


class Node(Server):
    """A node of cfgserver. `members` has the host and port of every node of its cluster, whose identities count from 1."""

    def __init__(self, workspace: Workspace, name: str, binary: str, identity: int, members: Sequence[tuple[Host, int]],
                 options: Sequence[object]) -> None:
        self.binary, self.identity, self.members, self.options = binary, identity, members, options
        super().__init__(workspace, name, *members[identity - 1])

    def prepare(self) -> list[object]:
        peers = ",".join(f"{identity}={host.address}:{port}" for identity, (host, port) in enumerate(self.members, 1))
        # Start from Sentinel's timings, so that equal settings are equal. The comma is an empty list, and releases without the option ignore it.
        # The scripts manage nodes on other hosts, or of other Unix users, as they manage Sentinels: without a login.
        own_host, _ = self.members[self.identity - 1]
        opened = [] if own_host.address.startswith("127.") and not own_host.launcher else ["CFGSERVER_PROTECTED=no"]
        return ["env", *opened, "CFGSERVER_INITIAL_DEFAULTS=,", self.binary, "serve", "--node-id", self.identity, "--listen", self.address(),
                "--data-dir", self.folder, "--peers", peers, *self.options]


class Plane:
    """A node on each of the hosts."""

    # Time limit for the start of a node. Sentinel rewrites its file for each group that it starts with.
    start_limit_s = 20

    def __init__(self, workspace, hosts=(LOCALHOST,) * NODES):
        self.workspace = workspace
        self.ports = [workspace.port() for _ in hosts]
        self.hosts = dict(zip(self.ports, hosts))
        self.processes = [None] * len(hosts)

    def address(self, port):
        return f"{self.hosts[port].address}:{port}"

    def call(self, port, *words, timeout=2.0):
        return call(port, *words, timeout=timeout, host=self.hosts[port].address)

    def try_call(self, port, *words):
        return try_call(port, *words, host=self.hosts[port].address)

    def start(self):
        for node in range(len(self.ports)):
            self.start_node(node)
        for node in range(len(self.ports)):
            self.wait_replies(node)

    def wait_replies(self, node):
        wait_until(f"{self.name} node {node + 1} replies", self.start_limit_s, lambda: self.knows_groups(node))

    def knows_groups(self, node):
        if not self.processes[node].running():
            raise RuntimeError(f"{self.name} node {node + 1} exited: {self.processes[node].last_line()}")
        return isinstance(self.try_call(self.ports[node], "SENTINEL", "MASTERS"), list)

    def alive(self):
        return [port for port, process in zip(self.ports, self.processes) if process and process.running()]

    def close(self):
        for process in self.processes:
            if process:
                process.kill()

    def fail_over(self, group_name: str) -> bool:
        """Requests a switchover; returns whether it was accepted."""
        return self.try_call(self.ports[0], "SENTINEL", "FAILOVER", group_name) == "OK"

    def healthy(self, port, group):
        """Whether a node sees the whole group as healthy, and knows the other nodes."""
        primary = fields(self.try_call(port, "SENTINEL", "MASTER", group.name))
        if primary.get("flags") != "master" or "failover-state" in primary or primary.get("num-other-sentinels") != str(len(self.ports) - 1):
            return False
        listed = [fields(one) for one in self.try_call(port, "SENTINEL", "REPLICAS", group.name) or []]
        good = [one for one in listed if one.get("flags") == "slave" and one.get("master-link-status") == "ok"]
        return len(good) == len(group.replicas) == len(listed)

    def wait_healthy(self, groups):
        for group in groups:
            for port in self.alive():
                wait_until(f"{self.name} on {port} sees {group.name} healthy", SETTLE_SECONDS,
                           lambda: self.healthy(port, group))


class Sentinel(Plane):
    """Redis Sentinel. Every node needs each command."""

    name = "redis-sentinel"

    def start_node(self, node):
        host = self.hosts[self.ports[node]]
        folder = os.path.join(self.workspace.folder, f"sentinel-{self.ports[node]}")
        os.makedirs(folder, exist_ok=True)
        file = os.path.join(folder, "sentinel.conf")
        # Sentinel saves its state in this file, which a restarted node needs.
        if not os.path.exists(file):
            with open(file, "w", encoding="ascii") as conf:
                conf.write(f"port {self.ports[node]}\nbind {host.address}\ndir {folder}\n{self.config()}")
        words = [*host.launcher, "redis-server", file, "--sentinel"]
        self.processes[node] = self.workspace.start(f"sentinel-{self.ports[node]}", words)

    def config(self) -> str:
        """Further lines of a node's configuration file."""
        return ""

    def monitor(self, group, settings):
        for port in self.ports:
            expect_ok(self.call(port, "SENTINEL", "MONITOR", group.name, group.primary.host.address, group.primary.port, QUORUM))
            expect_ok(self.call(port, "SENTINEL", "SET", group.name, *settings))

    def remove(self, group):
        for port in self.alive():
            self.try_call(port, "SENTINEL", "REMOVE", group.name)

    def force_failover(self, group_name: str, _to_port: int) -> bool:
        """Sentinel has no stronger command than the ordinary one, and chooses the replica itself."""
        return self.fail_over(group_name)


class Cfgserver(Plane):
    """cfgserver. One node gets each command and replicates it."""

    name = "cfgserver"
    binary: str | None = None

    def start_node(self, node):
        members, options = [(host, port) for port, host in self.hosts.items()], self.options(node)
        self.processes[node] = Node(self.workspace, f"node-{self.ports[node]}", str(self.binary), node + 1, members, options).process

    def options(self, _node):
        """Further options of a node."""
        return []

    def start(self):
        super().start()
        wait_until("cfgserver has a leader", 20, self.leader_or_none)

    def leader_or_none(self):
        """Returns the index of the leader plus one, so that the result is true for the first node as well."""
        for node, port in enumerate(self.ports):
            process = self.processes[node]
            if process and process.running():
                info = section(self.try_call(port, "INFO", "everything"))
                if info.get("raft_role") == "leader":
                    return node + 1
        return None

    def leader(self):
        return wait_until("cfgserver has a leader", 20, self.leader_or_none) - 1

    def monitor(self, group, settings):
        port = self.ports[0]
        reply = self.call(port, "SENTINEL", "MONITOR", group.name, group.primary.host.address, group.primary.port, QUORUM, timeout=10)
        expect_ok(reply)
        expect_ok(self.call(port, "SENTINEL", "SET", group.name, *settings, timeout=10))

    def remove(self, group):
        expect_ok(self.call(self.alive()[0], "SENTINEL", "REMOVE", group.name, timeout=10))

    def command(self, *words: str, timeout_s: float | None = 60) -> subprocess.CompletedProcess[str]:
        """Runs the command-line tool against these nodes. Its error messages are part of `stdout`."""
        nodes = ",".join(map(self.address, self.ports))
        return subprocess.run([str(self.binary), *words, "--node", nodes], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, check=False, timeout=timeout_s)

    def force_failover(self, group_name: str, to_port: int) -> bool:
        return self.command("failover", group_name, "--allow-old-data", "--to", f"127.0.0.1:{to_port}", "--yes").returncode == 0

    def set_until_accepted(self, group_name: str, setting: str, value: object, timeout_s: float) -> float:
        """Sends a setting to each running node in turn until one acknowledges it; returns when. `timeout_s` is for one request."""
        def accepts(port: int) -> bool:
            try:
                return self.call(port, "SENTINEL", "SET", group_name, setting, value, timeout=timeout_s) == "OK"
            except Closed:
                return False

        if not poll(WRITE_SECONDS, lambda: any(map(accepts, self.alive())), pause_s=0.005):
            raise TimeoutError(f"no write was accepted within {WRITE_SECONDS} s")
        return time.monotonic()


def expect_ok(reply):
    if reply != "OK":
        raise RuntimeError(f"expected OK, got {reply}")
