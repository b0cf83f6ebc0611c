"""Three nodes, one group and its application, with the steps that stories share."""

import threading
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from servers.planes import Cfgserver, Sentinel
from servers.processes import Workspace, poll, wait_until
from stories.client import Client, Command, look_up
from stories.instance import RDB, Instance
from stories.outcome import Outcome, Topology
from stories.workloads import Records, Workload

GROUP = "app"
DOWN_AFTER_MS = 2000
FAILOVER_TIMEOUT_MS = 10_000
WARM_UP_S = 3
# Time to recover from a fault. Sentinel needs two failover timeouts to repeat a split election.
RECOVERY_S = 40
# A group has recovered when it has been healthy for this long.
STABLE_S = 2
POLL_S = 0.2
STORY_LOG = "story.log"


class NotRecovered(Exception):
    """Ends a story early. This is an outcome, not an error of the harness."""


class Cancelled(Exception):
    """The comparison was interrupted."""


class Members(NamedTuple):
    """A group as `Plane.monitor` expects it."""

    name: str
    primary: Instance
    replicas: list[Instance]


def time_of_day(monotonic_s: float) -> str:
    """Formats a reading of the monotonic clock for comparison with the logs of the servers."""
    return datetime.fromtimestamp(time.time() - time.monotonic() + monotonic_s).time().isoformat("milliseconds")


class Deployment:
    def __init__(self, workspace: Workspace, plane: Sentinel | Cfgserver, cancelled: threading.Event) -> None:
        self.workspace, self.plane, self.cancelled = workspace, plane, cancelled
        self.instances: list[Instance] = []
        self.clients: list[Client] = []
        self.workload: Workload = Records()
        # Instances that now belong to another application, with the number of keys that it wrote.
        self.unrelated: dict[Instance, int] = {}

    def start(self, instances: int = 2, config: Sequence[str] = RDB, workload: Workload | None = None, static_config: bool = False,
              down_after_ms: int = DOWN_AFTER_MS) -> list[Instance]:
        """Starts everything. Returns the instances, the primary first."""
        self.workload = workload or self.workload
        primary = Instance(self.workspace, config, static_config)
        self.instances.append(primary)
        self.workload.populate(primary)
        for _ in range(instances - 1):
            self.instances.append(Instance(self.workspace, [*config, f"replicaof 127.0.0.1 {primary.port}"], static_config))
        members = Members(GROUP, primary, self.instances[1:])
        self.plane.start()
        self.expect("the initial sync", lambda: all(replica.replicates_from(primary) for replica in members.replicas))
        self.plane.monitor(members, ("down-after-milliseconds", down_after_ms, "failover-timeout", FAILOVER_TIMEOUT_MS))
        self.plane.wait_healthy([members])
        self.clients = self.workload.start(lambda: look_up(self.plane.ports, GROUP))
        wait_until("the first write", 10, self.clients[0].is_served)
        self.sleep(WARM_UP_S)
        self.note("the group is healthy")
        return list(self.instances)

    def close(self) -> None:
        for instance in self.instances:
            instance.kill()
        for client in self.clients:
            client.stop()

    # --- observations ---

    def published_primary(self) -> Instance | None:
        port = look_up(self.plane.ports, GROUP)
        return next((instance for instance in self.instances if instance.port == port), None)

    def topology(self) -> Topology:
        primary = self.published_primary()
        members = [instance for instance in self.instances if instance.is_up() and instance not in self.unrelated]
        if primary is None or primary not in members or not primary.is_primary() or not self.clients[0].is_served():
            return Topology(writable=False, extra_primaries=0, detached_replicas=0)
        astray = [member for member in members if member is not primary and not member.replicates_from(primary)]
        primaries = sum(member.is_primary() for member in astray)
        return Topology(writable=True, extra_primaries=primaries, detached_replicas=len(astray) - primaries)

    def finish(self, topology: Topology) -> Outcome:
        """Stops the application, and counts its losses."""
        downtime_s = round(self.clients[0].downtime_s(), 1)
        for client in self.clients:
            client.stop()
        primary = self.published_primary()
        if primary is None or not topology.writable:
            return Outcome(downtime_s, None, topology)
        overwritten = sum(count - len(instance.call("KEYS", "unrelated:*")) for instance, count in self.unrelated.items())
        return Outcome(downtime_s, self.workload.lost(primary) + overwritten, topology)

    def note(self, text: str) -> None:
        """Adds a line to the log of the run."""
        with Path(self.workspace.folder, STORY_LOG).open("a", encoding="utf-8") as log:
            print(time_of_day(time.monotonic()), text, file=log)

    # --- waiting ---

    def sleep(self, seconds: float) -> None:
        if self.cancelled.wait(seconds):
            raise Cancelled

    def poll(self, condition: Callable[[], bool], seconds: float) -> bool:
        return poll(seconds, condition, POLL_S, self.sleep)

    def expect(self, what: str, condition: Callable[[], bool]) -> None:
        """Waits for something that does not depend on the nodes. Without it the story cannot be staged."""
        if not self.poll(condition, 30):
            raise TimeoutError(f"not within 30 s: {what}")

    def await_recovery(self) -> Topology:
        """Waits until the group is healthy and stays so."""
        deadline = time.monotonic() + RECOVERY_S
        healthy_since: float | None = None
        while True:
            topology, now = self.topology(), time.monotonic()
            if topology.is_healthy():
                healthy_since = healthy_since or now
                if now - healthy_since >= STABLE_S:
                    self.note("the group has recovered")
                    return topology
            elif now > deadline:
                raise NotRecovered
            else:
                healthy_since = None
            self.sleep(POLL_S)

    def await_failover(self, old: Instance) -> Instance:
        """Waits until another primary is published, and returns it."""
        def successor() -> Instance | None:
            primary = self.published_primary()
            return None if primary is old else primary

        if not (new := poll(RECOVERY_S, successor, POLL_S, self.sleep)):
            raise NotRecovered
        self.note(f"the primary has moved from {old.port} to {new.port}")
        return new

    # --- steps ---

    def switch_over(self, old: Instance) -> Instance:
        """Runs SENTINEL FAILOVER, and returns the new primary when the group has recovered."""
        self.poll(lambda: self.plane.fail_over(GROUP), RECOVERY_S)
        new = self.await_failover(old)
        self.await_recovery()
        return new

    def force_failover(self, to: Instance) -> None:
        """Acts as an operator who accepts the loss of data, and repeats the command until it has worked."""
        self.poll(lambda: self.published_primary() is to or self.plane.force_failover(GROUP, to.port), RECOVERY_S)

    def kill_nodes(self) -> None:
        self.plane.close()

    def start_nodes(self) -> None:
        for node in range(len(self.plane.ports)):
            self.plane.start_node(node)

    def add_health_check(self, instance: Instance, command: Command) -> None:
        """Sends a command to one instance twice a second, whatever its role."""
        self.clients.append(Client(lambda: instance.port, lambda _: [command], lambda _number, _replies: None, interval_s=0.5))

    def reuse_address(self, instance: Instance, keys: int) -> None:
        """Starts the empty server of another application, with a folder and a file of its own, at the address of a dead instance.

        Its keys arrive a little later."""
        instance.folder = instance.folder.with_name(f"unrelated-{instance.port}")
        instance.config = list(RDB)
        instance.start()
        self.sleep(2)
        if instance.is_primary():
            instance.fill("unrelated", keys)
        self.unrelated[instance] = keys
