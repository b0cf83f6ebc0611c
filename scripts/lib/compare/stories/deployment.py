"""Three nodes, one group and its application, with the steps that stories share."""

import threading
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from servers.planes import Cfgserver, Sentinel
from servers.processes import Host, Workspace, poll, wait_until
from servers.resp import Connection
from stories.client import Client, Command, look_up
from stories.instance import RDB, Instance
from stories.outcome import Outcome, Topology
from stories.planes import InitCluster, PlainSentinel
from stories.workloads import Documents, Records, Workload

GROUP = "app"
DOWN_AFTER_MS = 2000
FAILOVER_TIMEOUT_MS = 10_000
# Without settings, the steps of both systems wait for this default of Sentinel.
SENTINEL_DOWN_AFTER_MS = 30_000
WARM_UP_S = 3
# Both systems read INFO every ten seconds, so they have seen a change after this time.
INFO_PERIOD_S = 11
# The pause of systemd before it restarts a service, which Debian's unit for Redis does not change.
RESTART_DELAY_S = 0.1
# About what a snapshot of 2 GiB takes.
SLOW_LOAD_S = 35
# Time to recover from a fault. Sentinel needs two failover timeouts to repeat a split election.
RECOVERY_S = 40
# Without settings, Sentinel may need its down-after twice. A split election takes it six minutes, which no run waits for.
DEFAULTS_RECOVERY_S = 80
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
    def __init__(self, workspace: Workspace, plane: Sentinel | Cfgserver, cancelled: threading.Event, *, rewrites_config: bool = True) -> None:
        self.workspace, self.plane, self.cancelled = workspace, plane, cancelled
        self.rewrites_config = rewrites_config
        self.group_name = GROUP
        self.has_defaults = isinstance(plane, InitCluster | PlainSentinel)
        self.down_after_ms = SENTINEL_DOWN_AFTER_MS if self.has_defaults else DOWN_AFTER_MS
        self.recovery_s = DEFAULTS_RECOVERY_S if self.has_defaults else RECOVERY_S
        self.instances: list[Instance] = []
        self.clients: list[Client] = []
        self.workload: Workload = Records()
        # Instances that now belong to another application, with the number of keys that it wrote.
        self.unrelated: dict[Instance, int] = {}

    def start(self, instances: int = 2, config: Sequence[str] = RDB, workload: Workload | None = None, static_config: bool = False,
              down_after_ms: int | None = None) -> list[Instance]:
        """Starts everything. Returns the instances, the primary first. `down_after_ms` is ignored in a comparison of the defaults."""
        self.workload = workload or self.workload
        # Sentinel always sends CONFIG REWRITE, so the files must be put back for both systems to meet the same restarts.
        static_config = static_config or not self.rewrites_config
        primary = Instance(self.workspace, config, static_config)
        self.instances.append(primary)
        self.workload.populate(primary)
        for _ in range(instances - 1):
            self.instances.append(Instance(self.workspace, [*config, f"replicaof 127.0.0.1 {primary.port}"], static_config))
        members = Members(self.group_name, primary, self.instances[1:])
        self.plane.start()
        settings: list[object] = []
        if not self.has_defaults:
            self.down_after_ms = down_after_ms or self.down_after_ms
            settings += ["down-after-milliseconds", self.down_after_ms, "failover-timeout", FAILOVER_TIMEOUT_MS]
        if not self.rewrites_config and isinstance(self.plane, Cfgserver):
            settings += ["config-rewrite", "no"]
        self.monitor(members, settings)
        self.clients = self.workload.start(lambda: look_up(self.plane.ports, self.group_name))
        wait_until("the first write", 10, self.clients[0].is_served)
        self.sleep(WARM_UP_S)
        self.note("the group is healthy")
        return list(self.instances)

    def monitor(self, members: Members, settings: Sequence[object]) -> None:
        """Adds the group when its replicas are in sync, and waits until every node sees it healthy."""
        self.await_initial_sync(members)
        self.plane.monitor(members, settings)
        self.plane.wait_healthy([members])

    def close(self) -> None:
        for instance in self.instances:
            instance.kill()
        for client in self.clients:
            client.stop()

    # --- observations ---

    def host_of(self, port: int) -> Host:
        """The host of the node or instance with this port."""
        return self.plane.hosts.get(port) or next(instance.host for instance in self.instances if instance.port == port)

    def connect(self, port: int, timeout_s: float) -> Connection:
        return Connection(port, timeout_s, self.host_of(port).address)

    def published_primary(self) -> Instance | None:
        port = look_up(self.plane.ports, self.group_name, self.connect)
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

    def note_status(self) -> None:
        if isinstance(self.plane, Cfgserver):
            self.note(f"cfgserver status\n{self.plane.command('status', self.group_name).stdout}")

    # --- waiting ---

    def sleep(self, seconds: float) -> None:
        if self.cancelled.wait(seconds):
            raise Cancelled

    def outlast_down_after(self, by_s: float = 1, times: int = 1) -> None:
        """Sleeps longer than a multiple of down-after, for a step that must come after the nodes' verdict."""
        self.sleep(times * self.down_after_ms / 1000 + by_s)

    def poll(self, condition: Callable[[], bool], seconds: float) -> bool:
        return poll(seconds, condition, POLL_S, self.sleep)

    def expect(self, what: str, condition: Callable[[], bool], seconds: float = 30) -> None:
        """Waits for something that does not depend on the nodes. Without it the story cannot be staged."""
        if not self.poll(condition, seconds):
            raise TimeoutError(f"not within {seconds} s: {what}")

    def await_initial_sync(self, members: Members) -> None:
        self.expect("the initial sync", lambda: all(replica.replicates_from(members.primary) for replica in members.replicas))

    def await_recovery(self) -> Topology:
        """Waits until the group is healthy and stays so."""
        deadline = time.monotonic() + self.recovery_s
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

        if not (new := poll(self.recovery_s, successor, POLL_S, self.sleep)):
            raise NotRecovered
        self.note(f"the primary has moved from {old.port} to {new.port}")
        return new

    # --- steps ---

    def switch_over(self, old: Instance) -> Instance:
        """Runs SENTINEL FAILOVER, and returns the new primary when the group has recovered."""
        self.poll(lambda: self.plane.fail_over(self.group_name), self.recovery_s)
        new = self.await_failover(old)
        self.await_recovery()
        return new

    def force_failover(self, to: Instance) -> None:
        """Acts as an operator who accepts the loss of data, and repeats the command until it has worked."""
        self.poll(lambda: self.published_primary() is to or self.plane.force_failover(self.group_name, to.port), self.recovery_s)

    def start_with_slow_load(self, instance: Instance) -> None:
        """Starts an instance that has the `Documents` on its disk, and returns when it has loaded them."""
        started_at = time.monotonic()
        instance.start_loading(SLOW_LOAD_S / Documents.KEYS)
        self.expect(f"redis {instance.port} has loaded", lambda: instance.info("persistence").get("loading") == "0", 2 * SLOW_LOAD_S)
        load_s = time.monotonic() - started_at
        if load_s < 0.9 * SLOW_LOAD_S:
            raise RuntimeError(f"redis {instance.port} loaded for only {load_s:.1f} s")
        self.note(f"redis {instance.port} has loaded for {load_s:.1f} s")
        # A full resync would take as long again, and only delay the end of the run. The nodes may close this connection at any time.
        self.expect("the end of the load delay", lambda: instance.try_call("CONFIG", "SET", "key-load-delay", 0) == "OK")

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
