"""Judges the outcome under cfgserver of a story in which nothing is broken. Counts have no margin."""

from dataclasses import replace

from healthy.outcome import HARMS, Outcome
from stories.outcome import Topology
from stories.verdict import NO_TRADE_OFF, TradeOff, Verdict, is_worse

# Harm that Sentinel does not excuse by doing it too.
NEVER_EXCUSED = ("failovers", "aborted_jobs", "changed_files")


def target(sentinel: Outcome | None, cfgserver: Outcome) -> Outcome:
    """The worst acceptable outcome. If Sentinel has not run, that is no harm at all, with any downtime."""
    if sentinel:
        return replace(sentinel, harm=sentinel.harm | dict.fromkeys(NEVER_EXCUSED, 0))
    return Outcome(cfgserver.downtime_s, 0, Topology(writable=True, extra_primaries=0, detached_replicas=0), dict.fromkeys(HARMS, 0))


def exceeds(one: Outcome, other: Outcome, accepted: TradeOff = NO_TRADE_OFF) -> bool:
    """Whether `one` is worse in any respect."""
    if any(one.harm[kind] > other.harm[kind] + accepted.extra_harm.get(kind, 0) for kind in HARMS):
        return True
    # The lost writes were compared above, for each client.
    return is_worse(replace(one, lost_writes=None), other, accepted)


def judge(other: Outcome, cfgserver: Outcome, trade_off: TradeOff) -> Verdict:
    if exceeds(cfgserver, other):
        return Verdict.WORSE if exceeds(cfgserver, other, trade_off) else Verdict.WORSE_BY_DESIGN
    return Verdict.BETTER if exceeds(other, cfgserver) else Verdict.SAME
