"""Prints the outcomes and their verdicts as a Markdown table."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from servers.planes import Cfgserver, Sentinel
from stories.catalog import STORIES
from stories.outcome import Outcome, Topology
from stories.planes import Earlier
from stories.runner import Results
from stories.verdict import NO_TRADE_OFF, TradeOff, Verdict, judge


@dataclass
class Row:
    name: str
    summary: str
    outcomes: Mapping[str, Outcome]
    """By the name of the plane."""
    trade_off: TradeOff
    verdict: Verdict | None = None
    """Against Sentinel."""
    change: Verdict | None = None
    """Against the earlier cfgserver."""


def parse(fields: dict[str, Any]) -> Outcome:
    return Outcome(fields["downtime_s"], fields["lost_writes"], Topology(**fields["topology"]))


def lines(results: Results, has_defaults: bool) -> tuple[list[str], bool]:
    """Judges the failure stories, and returns their `table`."""
    rows = []
    for name, found in results.items():
        story = STORIES[name]
        outcomes = {plane: parse(fields) for plane, fields in found.items()}
        row = Row(name, story.summary, outcomes, story.defaults_trade_off if has_defaults else story.trade_off)
        if cfgserver := outcomes.get(Cfgserver.name):
            if sentinel := outcomes.get(Sentinel.name):
                row.verdict = judge(sentinel, cfgserver, row.trade_off)
            if earlier := outcomes.get(Earlier.name):
                accepted = story.earlier_defaults_trade_off
                row.change = judge(earlier, cfgserver, accepted if has_defaults or accepted.awaits_operator else NO_TRADE_OFF)
        rows.append(row)
    return table(rows)


def totals(verdicts: Sequence[Verdict]) -> str:
    counts = Counter(verdicts)
    return "; ".join(f"{verdict.value}: {counts[verdict]}" for verdict in Verdict)


def table(rows: Sequence[Row]) -> tuple[list[str], bool]:
    """Returns the table, and whether no story is worse than under Sentinel or with the earlier cfgserver without a trade-off."""
    has_earlier = any(Earlier.name in row.outcomes for row in rows)
    header = ["story", "what happens", "Redis Sentinel", "cfgserver", "verdict"]
    if has_earlier:
        header += ["earlier cfgserver", "verdict against it"]
    out = [f"| {' | '.join(header)} |", "|---" * len(header) + "|"]
    for row in rows:
        sentinel, cfgserver, earlier = (str(row.outcomes.get(plane.name, "-")) for plane in (Sentinel, Cfgserver, Earlier))
        cells = [f"`{row.name}`", row.summary, sentinel, cfgserver, row.verdict.value if row.verdict else "-"]
        if has_earlier:
            cells += [earlier, row.change.value if row.change else "-"]
        out.append(f"| {' | '.join(cells)} |")
    out.append("")
    verdicts = [row.verdict for row in rows if row.verdict]
    changes = [row.change for row in rows if row.change]
    if verdicts:
        out += [f"Against Sentinel: {totals(verdicts)}", ""]
    if changes:
        out += [f"Against the earlier cfgserver: {totals(changes)}", ""]
    for row in rows:
        if row.verdict is Verdict.WORSE_BY_DESIGN:
            out.append(f"- `{row.name}`: {row.trade_off.reason}")
        elif row.verdict is Verdict.WORSE:
            out.append(f"- `{row.name}`: worse than under Sentinel, and no trade-off covers it.")
    out += [f"- `{row.name}`: worse than with the earlier cfgserver." for row in rows if row.change is Verdict.WORSE]
    return out, Verdict.WORSE not in [*verdicts, *changes]
