"""The description of a run, and its outcome."""

from dataclasses import dataclass

from stories.client import GAP_S
from stories.runner import PlaneType


@dataclass(frozen=True)
class Run:
    fault: str
    plane: PlaneType
    number: int
    delay_s: float
    """An extra wait before the fault, which shifts it against the probes."""

    def __str__(self) -> str:
        return f"{self.fault} with {self.plane.name}, run {self.number}"


@dataclass(frozen=True)
class Outcome:
    pauses_s: list[float]
    """The longest time between two acknowledged writes and every other interruption, in their order."""
    lost_writes: int | None
    """Unknown if the run ends without a primary."""
    defect: str
    """What is wrong with the group at the end; empty for a healthy group."""

    def without_writes_s(self) -> float:
        return sum(self.pauses_s)

    def __str__(self) -> str:
        pauses = " + ".join(f"{pause:.2f}" for pause in self.pauses_s)
        lost = "" if self.lost_writes is None else f"{self.lost_writes} lost"
        return ", ".join(filter(None, [f"{pauses} s", lost, self.defect]))


def interruptions(gaps_s: list[float]) -> list[float]:
    """Selects the gaps that count: all long ones, or else the longest."""
    return [round(gap, 3) for gap in [gap for gap in gaps_s if gap > GAP_S] or [max(gaps_s)]]
