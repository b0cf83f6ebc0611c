"""The result of one run of a story, as an application and its operator see it."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Topology:
    """The state of the instances that are up."""

    writable: bool
    """The published primary accepts writes."""
    extra_primaries: int
    """Other instances that have the role of a primary."""
    detached_replicas: int
    """Replicas without a working link to the published primary."""

    def defect(self) -> tuple[int, str]:
        """The severity and the name of the worst defect; 0 for a healthy group."""
        if not self.writable:
            return 3, "no primary"
        if self.extra_primaries:
            return 2, "two primaries"
        if self.detached_replicas:
            return 1, "replica detached"
        return 0, ""

    def is_healthy(self) -> bool:
        return self.defect()[0] == 0


@dataclass(frozen=True)
class Outcome:
    downtime_s: float
    lost_writes: int | None
    """Unknown if the run ends without a primary."""
    topology: Topology

    def __str__(self) -> str:
        if not self.topology.writable:
            return f"no primary after {self.downtime_s:.0f} s"
        return ", ".join(filter(None, [f"{self.downtime_s:.0f} s", f"{self.lost_writes} lost", self.topology.defect()[1]]))
