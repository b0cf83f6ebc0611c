"""Three hosts with a node each, their groups, and a fourth host for the clients."""

import signal
import subprocess
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from healthy.group import Group
from healthy.outcome import Outcome, combine
from partitions.network import Network
from servers.planes import NODES, Cfgserver
from servers.processes import Redis, Workspace
from stories.deployment import GROUP, INFO_PERIOD_S, WARM_UP_S
from stories.runner import PlaneType

# The file of docs/start/prepare-redis.md, without its password.
CONFIG = ("protected-mode no", "appendonly yes", "repl-backlog-size 64mb")
SERVER_HOSTS = range(1, NODES + 1)
CLIENT_HOST = NODES + 1
# An overloaded machine must not turn a short outage into one that justifies a failover.
OVERRUN_S = 0.9


def debug_config() -> list[str]:
    """Allows DEBUG SLEEP. Older releases always allow it, and refuse the directive."""
    version = subprocess.run([Redis.program, "--version"], capture_output=True, text=True, check=True).stdout
    major = int(version.partition("v=")[2].partition(".")[0])
    return ["enable-debug-command yes"] if major >= 7 else []


class Fleet:
    def __init__(self, workspace: Workspace, plane: PlaneType) -> None:
        self.workspace = workspace
        self.network = Network(CLIENT_HOST)
        self.plane = plane(workspace, [self.network.hosts[number] for number in SERVER_HOSTS])
        self.groups: list[Group] = []
        # The host of the first group's primary, and of cfgserver's leader.
        self.primary_host = SERVER_HOSTS[0]

    def start(self, groups: int = 1, instances: int = 3, config: Sequence[str] = (), launcher: Sequence[str] = ()) -> Group:
        """Starts everything, with the primaries spread over the hosts. Returns the first group. `launcher` precedes Redis's command."""
        self.plane.start()
        if isinstance(self.plane, Cfgserver):
            self.primary_host = SERVER_HOSTS[self.plane.leader()]
        hosts = [replace(host, launcher=[*host.launcher, *launcher]) for host in self.plane.hosts.values()]
        for index in range(groups):
            group = Group(self.workspace, self.plane, f"{GROUP}-{index + 1}", self.network.hosts[CLIENT_HOST])
            first = SERVER_HOSTS.index(self.primary_host) + index
            group.start_instances([hosts[(first + offset) % NODES] for offset in range(instances)], [*CONFIG, *debug_config(), *config])
            self.groups.append(group)
        for group in self.groups:
            group.add()
        self.plane.wait_healthy([group.members() for group in self.groups])
        for group in self.groups:
            group.start_clients()
        time.sleep(WARM_UP_S)
        self.note("the groups are healthy")
        return self.groups[0]

    def finish(self) -> Outcome:
        """Waits until the nodes have looked at every instance again, because they may still act on what they saw earlier."""
        time.sleep(INFO_PERIOD_S)
        with ThreadPoolExecutor(len(self.groups)) as pool:
            outcome = combine(list(pool.map(Group.outcome, self.groups)))
        self.note(f"outcome: {outcome}")
        for group in self.groups:
            group.note_status()
        return outcome

    def note(self, text: str) -> None:
        self.groups[0].note(text)

    def disconnect(self, hosts: Sequence[int], seconds: float) -> None:
        """Drops all packets from and to each of these hosts."""
        self._silence(hosts, seconds, paused=())

    def pause(self, hosts: Sequence[int], seconds: float) -> None:
        """Stops these machines: no process runs, and no kernel acknowledges a packet."""
        self._silence(hosts, seconds, paused=hosts)

    def _silence(self, hosts: Sequence[int], seconds: float, paused: Sequence[int]) -> None:
        self.network.isolate(hosts)
        started_at = time.monotonic()
        self._signal(paused, signal.SIGSTOP)
        self.note(f"hosts {list(hosts)} are {'paused' if paused else 'disconnected'}")
        self.network.expect_silence((CLIENT_HOST, hosts[0]))
        time.sleep(max(0, started_at + seconds - time.monotonic()))
        self.network.heal()
        self._signal(paused, signal.SIGCONT)
        silent_s = time.monotonic() - started_at
        self.note(f"the hosts are back after {silent_s:.1f} s")
        if silent_s > seconds + OVERRUN_S:
            raise RuntimeError(f"an outage of {seconds} s has lasted {silent_s:.1f} s")

    def _signal(self, hosts: Sequence[int], number: int) -> None:
        addresses = {self.network.hosts[host].address for host in hosts}
        nodes = [self.plane.processes[SERVER_HOSTS.index(host)] for host in hosts]
        instances = [instance.process for group in self.groups for instance in group.instances if instance.host.address in addresses]
        for process in [*nodes, *instances]:
            process.signal(number)
