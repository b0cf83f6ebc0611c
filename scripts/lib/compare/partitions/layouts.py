"""The layouts. Hosts are numbered from 1. The first hosts have one instance each, and host 1 has the primary."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Layout:
    name: str
    summary: str
    instances: int
    node_hosts: tuple[int, int, int]
    cut_off: tuple[int, ...]
    """The hosts on the primary's side of the partition. The majority of the nodes is on the other side."""
    confirmations: int
    """The n of `WAIT n` and of `confirming-replicas`."""

    def host_count(self) -> int:
        return max(self.instances, *self.node_hosts)


LAYOUTS = {layout.name: layout for layout in [
    Layout("two", "2 instances, primary cut off", instances=2, node_hosts=(1, 2, 3), cut_off=(1,), confirmations=1),
    Layout("three", "3 instances, primary cut off", instances=3, node_hosts=(1, 2, 3), cut_off=(1,), confirmations=1),
    Layout("three-with-replica", "3 instances, primary and a replica cut off", instances=3, node_hosts=(1, 3, 4), cut_off=(1, 2),
           confirmations=1),
    Layout("five-with-replica", "5 instances, primary and a replica cut off", instances=5, node_hosts=(1, 3, 4), cut_off=(1, 2),
           confirmations=2),
]}
SOAK_LAYOUTS = ("two", "three-with-replica", "five-with-replica")
