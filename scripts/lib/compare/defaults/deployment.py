"""Three hosts with a node and an instance each, and a client on a fourth. The primary is on the host of cfgserver's leader."""

import threading
import time

from defaults.run import Outcome, interruptions
from partitions.network import Network
from servers.planes import NODES, Cfgserver
from servers.processes import Workspace
from servers.resp import Connection
from stories.client import Client, look_up
from stories.deployment import GROUP, RECOVERY_S, WARM_UP_S, Deployment, Members
from stories.instance import Instance
from stories.outcome import Topology
from stories.runner import PlaneType
from stories.workloads import Documents

# Everything else is Redis's default, including the snapshots. Protected mode would admit only 127.0.0.1.
CONFIG = ("protected-mode no",)
CLIENT_HOST = NODES + 1
WRITE_INTERVAL_S = 0.02
CLIENT_TIMEOUT_S = 0.2


class DefaultDeployment(Deployment):
    def __init__(self, workspace: Workspace, plane: PlaneType) -> None:
        self.network = Network(CLIENT_HOST)
        super().__init__(workspace, plane(workspace, [self.network.hosts[node + 1] for node in range(NODES)]), threading.Event())
        self.workload = Documents()
        # The run has already waited for writes when this time starts.
        self.recovery_s = RECOVERY_S
        # The index of the node on the primary's host.
        self.primary_node = 0
        self.lookup_order: list[int] = []
        self.fault_at = 0.0

    @property
    def primary(self) -> Instance:
        """The instance that was the primary at the start."""
        return self.instances[0]

    def set_up(self) -> None:
        """Starts everything, and returns when the group is healthy and the primary has a snapshot."""
        self.plane.start()
        if isinstance(self.plane, Cfgserver):
            self.primary_node = self.plane.leader()
        self.lookup_order = self.plane.ports[self.primary_node:] + self.plane.ports[:self.primary_node]
        self._add_instance(self.lookup_order[0])
        self.workload.populate(self.primary)
        for node_port in self.lookup_order[1:]:
            self._add_instance(node_port, f"replicaof {self.primary.host.address} {self.primary.port}")
        self.monitor(Members(GROUP, self.primary, self.instances[1:]), [])
        self.clients = [Client(self._find_primary, self.workload.request, self.workload.acknowledge, interval_s=WRITE_INTERVAL_S,
                               connect=self._connect_client)]
        self.expect("the first write", self.clients[0].is_served)
        self.primary.call("SAVE")
        self.sleep(WARM_UP_S)
        self.note("instances: " + ", ".join(instance.address() for instance in self.instances))

    def _add_instance(self, node_port: int, *config: str) -> None:
        self.instances.append(Instance(self.workspace, [*CONFIG, *config], static_config=False, host=self.plane.hosts[node_port]))

    def _connect_client(self, port: int, _timeout_s: float) -> Connection:
        return Connection(port, CLIENT_TIMEOUT_S, self.host_of(port).address, self.network.hosts[CLIENT_HOST].address)

    def _find_primary(self) -> int | None:
        """Begins with the node that replied last, as Sentinel's guidelines for clients say. At first, that is the one beside the primary."""
        for _ in self.plane.ports:
            if port := look_up(self.lookup_order[:1], GROUP, self._connect_client):
                return port
            self.lookup_order.append(self.lookup_order.pop(0))
        return None

    def begin_fault(self, name: str) -> None:
        """Starts the measurement. Raises an error if the fault would not hit the primary and the leader's host."""
        if self.published_primary() is not self.primary:
            raise RuntimeError("the primary moved before the fault")
        if isinstance(self.plane, Cfgserver) and self.plane.leader() != self.primary_node:
            raise RuntimeError("the leader moved before the fault")
        self.note(f"fault: {name}")
        self.fault_at = time.monotonic()

    def lose_host(self) -> None:
        """Cuts the primary's host off before its processes are killed, so that nobody sees a connection close."""
        self.network.partition([self.primary_node + 1])
        self.primary.kill()
        self.plane.processes[self.primary_node].kill()
        self.network.expect_silence((CLIENT_HOST, self.primary_node + 1))

    def outcome(self, topology: Topology) -> Outcome:
        pauses_s = interruptions(self.clients[0].gaps_s(since=self.fault_at))
        return Outcome(pauses_s, self.finish(topology).lost_writes, topology.defect()[1])
