"""Prints the outcomes and their verdicts as a Markdown table."""

from collections import Counter
from typing import Any

from servers.planes import Cfgserver, Sentinel
from stories.catalog import STORIES
from stories.outcome import Outcome, Topology
from stories.planes import Earlier
from stories.runner import Results
from stories.verdict import NO_TRADE_OFF, TradeOff, Verdict, judge


def parse(fields: dict[str, Any] | None) -> Outcome | None:
    return Outcome(fields["downtime_s"], fields["lost_writes"], Topology(**fields["topology"])) if fields else None


def trade_off(name: str, other_name: str, has_defaults: bool) -> TradeOff:
    """Returns the cost that a story accepts. An earlier cfgserver has the same failover policy, but not the timings of `init`."""
    story = STORIES[name]
    if has_defaults and story.defaults_trade_off is not NO_TRADE_OFF:
        return story.defaults_trade_off
    return story.trade_off if other_name == Sentinel.name else NO_TRADE_OFF


def judge_all(results: Results, other_name: str, has_defaults: bool) -> dict[str, Verdict]:
    """Compares cfgserver with another system, in the stories that both have run."""
    verdicts = {}
    for name, outcomes in results.items():
        other, cfgserver = parse(outcomes.get(other_name)), parse(outcomes.get(Cfgserver.name))
        if other and cfgserver:
            verdicts[name] = judge(other, cfgserver, trade_off(name, other_name, has_defaults))
    return verdicts


def totals(verdicts: dict[str, Verdict]) -> str:
    counts = Counter(verdicts.values())
    return "; ".join(f"{verdict.value}: {counts[verdict]}" for verdict in Verdict)


def lines(results: Results, has_defaults: bool) -> tuple[list[str], bool]:
    """Returns the table, and whether no story is worse than with the earlier cfgserver, or than under Sentinel without a trade-off."""
    verdicts, changes = judge_all(results, Sentinel.name, has_defaults), judge_all(results, Earlier.name, has_defaults)
    has_earlier = any(Earlier.name in outcomes for outcomes in results.values())
    header = ["story", "what happens", "Redis Sentinel", "cfgserver", "verdict"]
    if has_earlier:
        header += ["earlier cfgserver", "verdict against it"]
    out = [f"| {' | '.join(header)} |", "|---" * len(header) + "|"]
    for name, outcomes in results.items():
        sentinel, cfgserver, earlier = (str(parse(outcomes.get(plane.name)) or "-") for plane in (Sentinel, Cfgserver, Earlier))
        row = [f"`{name}`", STORIES[name].summary, sentinel, cfgserver, verdicts[name].value if name in verdicts else "-"]
        if has_earlier:
            row += [earlier, changes[name].value if name in changes else "-"]
        out.append(f"| {' | '.join(row)} |")
    out.append("")
    if verdicts:
        out += [f"Against Sentinel: {totals(verdicts)}", ""]
    if changes:
        out += [f"Against the earlier cfgserver: {totals(changes)}", ""]
    for name, found in verdicts.items():
        if found is Verdict.WORSE_BY_DESIGN:
            out.append(f"- `{name}`: {trade_off(name, Sentinel.name, has_defaults).reason}")
        elif found is Verdict.WORSE:
            out.append(f"- `{name}`: worse than under Sentinel, and no trade-off covers it.")
    out += [f"- `{name}`: worse than with the earlier cfgserver." for name, found in changes.items() if found is Verdict.WORSE]
    return out, Verdict.WORSE not in [*verdicts.values(), *changes.values()]
