"""The description of a run, and its outcome."""

from dataclasses import dataclass

from partitions.layouts import Layout
from servers.planes import Cfgserver, Sentinel


@dataclass(frozen=True)
class Side:
    name: str
    title: str
    plane: type[Sentinel] | type[Cfgserver]
    confirming: bool = False
    """The group has the setting `confirming-replicas`."""


SIDES = (
    Side(Sentinel.name, "Redis Sentinel", Sentinel),
    Side(Cfgserver.name, "cfgserver", Cfgserver),
    Side("confirming-replicas", "cfgserver, `confirming-replicas`", Cfgserver, confirming=True),
)


@dataclass(frozen=True)
class Soak:
    seconds: int
    seed: int


@dataclass(frozen=True)
class Run:
    layout: Layout
    side: Side
    soak: Soak | None
    """Random faults replace the partition of the layout."""

    def __str__(self) -> str:
        return f"{self.layout.name} with {self.side.name}"


@dataclass(frozen=True)
class Outcome:
    seed: int | None
    """The seed of a soak."""
    faults: int
    failovers: int
    acknowledged: int
    confirmed: int
    lost: int | None
    """Acknowledged writes, confirmed or not, that the set lacks. Unknown if the run ends without a primary."""
    lost_confirmed: int | None
    two_primaries_s: float
    longest_pause_s: float
    defect: str
    """What is wrong with the group at the end; empty for a whole group."""

    def failures(self, side: Side) -> list[str]:
        found = [f"the group did not recover: {self.defect}"] if self.defect else []
        if side.confirming and self.lost_confirmed:
            found.append(f"{self.lost_confirmed} confirmed writes lost")
        if side.confirming and self.two_primaries_s:
            found.append(f"two writable primaries for {self.two_primaries_s} s")
        return found
