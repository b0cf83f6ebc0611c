"""The sharding proxies that can be measured. Each needs an existing binary."""

import json
import os
import signal

from servers.planes import Cfgserver, Sentinel
from servers.processes import poll, wait_until
from servers.resp import try_call

POOL = "sigma"
# BDRP requires group names of the form POOL-SERVER.
LABEL = f"{POOL}-shard"
START_SECONDS = 20
TCP_ESTABLISHED = "01"


class Proxy:
    """A proxy in front of all groups of a scene.

    To add a kind of proxy, write a subclass with `name`, `planes`, `settings` and `command`, and add it to `KINDS`. The option
    for its `binary` has its name.
    """

    name = None
    # The control planes that the proxy supports.
    planes = [Sentinel, Cfgserver]
    # Path of the binary; `None`: not measured.
    binary = None
    # The signal that ends the proxy.
    last_signal = signal.SIGKILL

    def __init__(self, scene):
        self.scene = scene
        self.port, self.stats_port = scene.workspace.port(), scene.workspace.port()
        # Each proxy has a file of its own, because some kinds rewrite it.
        self.file = os.path.join(scene.workspace.folder, f"{self.name}-{self.port}.yml")
        self.process = None

    def start(self):
        write_lines(self.file, self.settings())
        self.process = self.scene.workspace.start(f"{self.name}-{self.port}", self.command(), self.last_signal)
        wait_until(f"{self.name} serves", START_SECONDS, self.serves)

    def serves(self):
        if not self.process.running():
            raise RuntimeError(f"{self.name} exited: {self.process.last_line()}")
        return try_call(self.port, "SET", "key0", "x") == "OK"

    def pool(self, *lines):
        """The lines of a pool on the proxy's port."""
        return [f"{POOL}:", f"  listen: 127.0.0.1:{self.port}", "  hash: crc16", *lines]

    def common_words(self):
        return [self.binary, "-c", self.file, "-a", "127.0.0.1", "-s", str(self.stats_port)]

    def node(self):
        """Index of the node that the proxy is connected to; `None` without a connection."""
        ports = self.scene.plane.ports
        connected = [ports.index(port) for port in peers(self.process.child.pid) if port in ports]
        return connected[0] if connected else None

    def wait_connected(self):
        """Waits for a connection to a node; returns whether there was one in time."""
        return poll(START_SECONDS, lambda: self.node() is not None)


class Bdrp(Proxy):
    """Baidu's nutcracker 0.2.4. Uses one node, and the addresses in its file until that node publishes others."""

    name = "bdrp"

    def settings(self):
        lines = ["  redis: true", "  auto_eject_hosts: false", "  distribution: slot", "  preconnect: true",
                 "  server_retry_timeout: 2000", "  servers:"]
        for group in self.scene.groups:
            lines += [f"   - {group.name.removeprefix(POOL + '-')}", f"     127.0.0.1:{group.primary.port}:1"]
        return self.pool(*lines)

    def command(self):
        return self.common_words() + ["-A", "127.0.0.1", "-S", str(self.scene.plane.ports[0])]


class Netease(Proxy):
    """NetEase's twemproxy 0.4.1. Uses all nodes in turn, and has no addresses in its file."""

    name = "netease"

    def settings(self):
        nodes = [f"   - 127.0.0.1:{port} node{number}" for number, port in enumerate(self.scene.plane.ports)]
        groups = [f"   - {group.name}" for group in self.scene.groups]
        return self.pool("  distribution: modula", "  groups:", *groups, "  sentinels:", *nodes)

    def command(self):
        return self.common_words()


class Stock(Proxy):
    """Stock twemproxy, run by cfgserver's agent."""

    name = "nutcracker"
    planes = [Cfgserver]
    # On SIGTERM, the agent ends the proxy first.
    last_signal = signal.SIGTERM

    def settings(self):
        lines = ["  redis: true", "  distribution: ketama", "  servers:"]
        servers = [f"   - 127.0.0.1:{group.primary.port}:1 {group.name}" for group in self.scene.groups]
        return self.pool(*lines, *servers)

    def command(self):
        nodes = [f"127.0.0.1:{port}" for port in self.scene.plane.ports]
        agent = f"{self.file}.agent.toml"
        # A list of strings has the same syntax in JSON and TOML.
        write_lines(agent, [f"nodes = {json.dumps(nodes)}", "[proxy]", 'kind = "nutcracker"',
                            f"template = {json.dumps(self.file)}", f"check = {json.dumps([self.binary, '-t', '-c', '{file}'])}",
                            f"run = {json.dumps(self.common_words())}"])
        return [Cfgserver.binary, "agent", "--config", agent]


KINDS = [Bdrp, Netease, Stock]


def write_lines(path, lines):
    with open(path, "w", encoding="ascii") as file:
        file.write("\n".join(lines) + "\n")


def peers(pid):
    """The remote ports of a process's TCP connections, from /proc."""
    own, ports = set(), []
    for entry in os.scandir(f"/proc/{pid}/fd"):
        try:
            own.add(os.readlink(entry.path))
        except FileNotFoundError:  # closed since scandir
            continue
    with open(f"/proc/{pid}/net/tcp", encoding="ascii") as table:
        for line in list(table)[1:]:
            words = line.split()
            if words[3] == TCP_ESTABLISHED and f"socket:[{words[9]}]" in own:
                ports.append(int(words[2].partition(":")[2], 16))
    return ports
