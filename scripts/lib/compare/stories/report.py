"""Prints the outcomes and their verdicts as a Markdown table."""

from collections import Counter
from typing import Any

from servers.planes import Cfgserver, Sentinel
from stories.catalog import STORIES
from stories.outcome import Outcome, Topology
from stories.runner import Results
from stories.verdict import Verdict, judge


def parse(fields: dict[str, Any] | None) -> Outcome | None:
    return Outcome(fields["downtime_s"], fields["lost_writes"], Topology(**fields["topology"])) if fields else None


def lines(results: Results) -> tuple[list[str], bool]:
    """Returns the table, and whether a trade-off covers every story that is worse."""
    out = ["| story | what happens | Redis Sentinel | cfgserver | verdict |", "|---|---|---|---|---|"]
    verdicts: dict[str, Verdict] = {}
    for name, outcomes in results.items():
        sentinel, cfgserver = parse(outcomes.get(Sentinel.name)), parse(outcomes.get(Cfgserver.name))
        if sentinel and cfgserver:
            verdicts[name] = judge(sentinel, cfgserver, STORIES[name].trade_off)
        verdict = verdicts[name].value if name in verdicts else "-"
        out.append(f"| `{name}` | {STORIES[name].summary} | {sentinel or '-'} | {cfgserver or '-'} | {verdict} |")
    counts = Counter(verdicts.values())
    out += ["", "; ".join(f"{verdict.value}: {counts[verdict]}" for verdict in Verdict), ""]
    for name, found in verdicts.items():
        if found is Verdict.WORSE_BY_DESIGN:
            out.append(f"- `{name}`: {STORIES[name].trade_off.reason}")
        elif found is Verdict.WORSE:
            out.append(f"- `{name}`: worse than under Sentinel, and no trade-off covers it.")
    return out, not counts[Verdict.WORSE]
