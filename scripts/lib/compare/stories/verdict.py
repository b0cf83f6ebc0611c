"""Compares the outcome of a story under cfgserver with its outcome under Sentinel, or under an earlier cfgserver."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from stories.outcome import Outcome

# Smaller differences occur between two runs of the same system.
DOWNTIME_MARGIN_S = 5
LOST_WRITES_MARGIN = 20
# The margin against a run that lost nothing: requests that were in flight when a primary was killed.
IN_FLIGHT_WRITES = 2


class Verdict(enum.Enum):
    BETTER = "better"
    SAME = "same"
    WORSE_BY_DESIGN = "worse, by design"
    WORSE = "WORSE"


@dataclass(frozen=True)
class TradeOff:
    """A cost that the failover policy accepts in one story. Anything beyond the stated cost is still a failure."""

    reason: str
    extra_downtime_s: float = 0
    extra_primaries: int = 0
    detached_replicas: int = 0
    awaits_operator: bool = False
    """The group may end without a primary, if the other system has lost writes instead."""
    extra_harm: Mapping[str, int] = field(default_factory=dict)
    """Counts by the kind of harm, in a story in which nothing is broken."""


NO_TRADE_OFF = TradeOff("")


def is_worse(one: Outcome, other: Outcome, accepted: TradeOff = NO_TRADE_OFF) -> bool:
    """Whether `one` is worse in any respect. An advantage in another respect does not make up for that."""
    if accepted.awaits_operator and not one.topology.writable and other.lost_writes:
        return False
    topology = replace(one.topology, extra_primaries=max(0, one.topology.extra_primaries - accepted.extra_primaries),
                       detached_replicas=max(0, one.topology.detached_replicas - accepted.detached_replicas))
    if topology.defect() > other.topology.defect():
        return True
    if one.downtime_s > other.downtime_s + DOWNTIME_MARGIN_S + accepted.extra_downtime_s:
        return True
    if one.lost_writes is None or other.lost_writes is None:
        return False
    return one.lost_writes > other.lost_writes + (LOST_WRITES_MARGIN if other.lost_writes else IN_FLIGHT_WRITES)


def judge(other: Outcome, cfgserver: Outcome, trade_off: TradeOff) -> Verdict:
    if is_worse(cfgserver, other):
        return Verdict.WORSE if is_worse(cfgserver, other, trade_off) else Verdict.WORSE_BY_DESIGN
    return Verdict.BETTER if is_worse(other, cfgserver) else Verdict.SAME
