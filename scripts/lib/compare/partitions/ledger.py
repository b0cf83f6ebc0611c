"""What the clients were told, and the figures that follow from it. Times are readings of the monotonic clock."""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from stories.client import INTERVAL_S


class Write(NamedTuple):
    """An acknowledged addition to the set."""

    number: int
    port: int
    acknowledged_at: float
    confirmed: bool


@dataclass
class Term:
    """The writes that a probe saw one instance accept under one replication id. A promotion or a restart begins a new term."""

    port: int
    first_acknowledged_at: float
    last_sent_at: float


class Span(NamedTuple):
    start: float
    end: float


@dataclass
class Ledger:
    writes: list[Write] = field(default_factory=list)
    terms: dict[tuple[int, str], Term] = field(default_factory=dict)

    def record_probe(self, port: int, replication_id: str, sent_at: float, acknowledged_at: float) -> None:
        self.terms.setdefault((port, replication_id), Term(port, acknowledged_at, sent_at)).last_sent_at = sent_at

    def lost(self, members: set[int]) -> list[Write]:
        return [write for write in self.writes if write.number not in members]

    def longest_pause_s(self, span: Span) -> float:
        """The longest time in which no writer got an acknowledgement."""
        times = [write.acknowledged_at for write in self.writes if span.start < write.acknowledged_at < span.end]
        return max(late - early for early, late in itertools.pairwise(sorted([*span, *times])))

    def failovers(self) -> int:
        """How often another instance began to accept writes."""
        return sum(early.port != late.port for early, late in itertools.pairwise(self._terms_in_order()))

    def overlaps(self) -> list[Span]:
        """The times with two writable primaries.

        Two terms overlap if each accepted a write that was sent after an acknowledgement of the other. A slow client cannot fake that."""
        spans = []
        for early, late in itertools.combinations(self._terms_in_order(), 2):
            if early.last_sent_at > late.first_acknowledged_at and late.last_sent_at > early.first_acknowledged_at:
                start = late.first_acknowledged_at
                # An overlap of a single write must not be rounded to nothing.
                spans.append(Span(start, max(start + INTERVAL_S, min(early.last_sent_at, late.last_sent_at))))
        return merged(spans)

    def _terms_in_order(self) -> list[Term]:
        return sorted(self.terms.values(), key=lambda term: term.first_acknowledged_at)


def merged(spans: Sequence[Span]) -> list[Span]:
    union: list[Span] = []
    for span in sorted(spans):
        if union and span.start <= union[-1].end:
            union[-1] = Span(union[-1].start, max(union[-1].end, span.end))
        else:
            union.append(span)
    return union
