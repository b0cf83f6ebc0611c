"""Three nodes, one group and its clients, on the pretend hosts of a layout."""

import itertools
import threading
import time
from pathlib import Path

from partitions.clients import SET_KEY, HostClients
from partitions.ledger import Ledger, Span, Write
from partitions.network import Network
from partitions.run import Outcome, Run
from servers.processes import Workspace
from stories.client import Client, look_up
from stories.deployment import DOWN_AFTER_MS, FAILOVER_TIMEOUT_MS, GROUP, WARM_UP_S, Deployment, Members, time_of_day
from stories.instance import AOF, Instance
from stories.outcome import Topology

# Redis appends a write to its file before it replies, and kill -9 keeps the page cache, so a restart loses nothing. An fsync would
# stall the primary on a busy disk, and a stalled primary may rightly accept writes after its successor.
CONFIG = (*AOF, "appendfsync no", "repl-diskless-sync-delay 0", "protected-mode no")


class PartitionedDeployment(Deployment):
    def __init__(self, workspace: Workspace, run: Run) -> None:
        self.run, self.network, self.ledger = run, Network(run.layout.host_count()), Ledger()
        plane = run.side.plane(workspace, [self.network.hosts[number] for number in run.layout.node_hosts])
        super().__init__(workspace, plane, threading.Event())
        self.servers = dict(plane.hosts)
        self.stopping = threading.Event()
        self.ready_at = 0.0

    def set_up(self) -> None:
        """Starts everything, and returns when the group is healthy and has its protection."""
        primary = self._add_instance()
        for _ in range(self.run.layout.instances - 1):
            self._add_instance(f"replicaof {primary.host.address} {primary.port}")
        members = Members(GROUP, primary, self.instances[1:])
        self.plane.start()
        self.monitor(members, self._settings())
        writers = self._start_clients()
        self.expect("the first writes", lambda: all(client.acknowledged_at for client in writers))
        self.expect("a confirmed write", lambda: any(write.confirmed for write in self.ledger.writes))
        if self.run.side.confirming:
            wanted = str(self.run.layout.confirmations)
            self.expect(f"min-replicas-to-write {wanted}", lambda: primary.call("CONFIG", "GET", "min-replicas-to-write")[1] == wanted)
        self.sleep(WARM_UP_S)
        self.ready_at = time.monotonic()
        self.note("instances: " + ", ".join(instance.address() for instance in self.instances))
        self.note("nodes: " + ", ".join(map(self.plane.address, self.plane.ports)))

    def _add_instance(self, *config: str) -> Instance:
        instance = Instance(self.workspace, [*CONFIG, *config], static_config=False, host=self.network.hosts[len(self.instances) + 1])
        self.instances.append(instance)
        self.servers[instance.port] = instance.host
        return instance

    def _settings(self) -> list[object]:
        settings: list[object] = ["down-after-milliseconds", DOWN_AFTER_MS, "failover-timeout", FAILOVER_TIMEOUT_MS]
        if self.run.side.confirming:
            settings += ["confirming-replicas", self.run.layout.confirmations, "accept-loss-after-milliseconds", "never"]
        return settings

    def _start_clients(self) -> list[Client]:
        """Starts two writers on each host and a probe beside each instance. Returns the writers."""
        hosts = [HostClients(host, self.servers, self.plane.ports, self.ledger, self.stopping) for host in self.network.hosts.values()]
        writers = [host.start_writer(confirmations) for host in hosts for confirmations in (0, self.run.layout.confirmations)]
        self.clients = [*writers, *(host.start_probe(instance.port) for host, instance in zip(hosts, self.instances))]
        return writers

    def published_primary(self) -> Instance | None:
        """The primary that all running nodes name."""
        ports = {look_up([port], GROUP, self.connect) for port in self.plane.alive()}
        return next((instance for instance in self.instances if {instance.port} == ports), None)

    def last_writable(self) -> Instance:
        """The instance that acknowledged the latest write."""
        port = self.ledger.writes[-1].port
        return next(instance for instance in self.instances if instance.port == port)

    def outcome(self, topology: Topology, faults: int) -> Outcome:
        """Stops the clients, reads the set, and adds what went wrong to the log of the run."""
        measured = Span(self.ready_at, time.monotonic())
        exited = not all(instance.is_up() for instance in self.instances) or self.plane.alive() != self.plane.ports
        self.stopping.set()
        for client in self.clients:
            client.stop()
        primary = self.published_primary()
        lost = self.ledger.lost(read_set(primary)) if primary and primary.is_primary() else None
        lost_confirmed = [write for write in lost or [] if write.confirmed]
        overlaps = self.ledger.overlaps()
        self._note_findings(lost_confirmed, overlaps)
        defect = "a server has exited" if exited else "no primary" if lost is None else topology.defect()[1]
        return Outcome(
            seed=self.run.soak.seed if self.run.soak else None, faults=faults, failovers=self.ledger.failovers(),
            acknowledged=len(self.ledger.writes), confirmed=sum(write.confirmed for write in self.ledger.writes),
            lost=None if lost is None else len(lost), lost_confirmed=None if lost is None else len(lost_confirmed),
            two_primaries_s=round(sum((span.end - span.start for span in overlaps), 0.0), 1),
            longest_pause_s=round(self.ledger.longest_pause_s(measured), 1), defect=defect)

    def _note_findings(self, lost_confirmed: list[Write], overlaps: list[Span]) -> None:
        with Path(self.workspace.folder, "primaries.log").open("w", encoding="utf-8") as log:
            for term in self.ledger.terms.values():
                print(f"{term.port} accepted writes from {time_of_day(term.first_acknowledged_at)} to {time_of_day(term.last_sent_at)}", file=log)
        for span in overlaps:
            self.note(f"two writable primaries from {time_of_day(span.start)} to {time_of_day(span.end)}")
        for port, group in itertools.groupby(lost_confirmed, key=lambda write: write.port):
            times = [time_of_day(write.acknowledged_at) for write in group]
            self.note(f"lost {len(times)} writes that {port} confirmed from {times[0]} to {times[-1]}")


def read_set(primary: Instance) -> set[int]:
    members: set[int] = set()
    cursor = "0"
    while True:
        cursor, page = primary.call("SSCAN", SET_KEY, cursor, "COUNT", 1000)
        members.update(map(int, page))
        if cursor == "0":
            return members
