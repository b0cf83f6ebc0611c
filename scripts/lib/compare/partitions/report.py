"""Prints the outcomes as a Markdown table."""

from partitions.layouts import LAYOUTS, Layout
from partitions.run import SIDES, Outcome, Side
from partitions.runner import Results

Row = dict[str, object]


def partition_row(layout: Layout, side: Side, outcome: Outcome) -> Row:
    return {"layout": f"{layout.summary}, `WAIT {layout.confirmations}`", "system": side.title,
            "acknowledged writes lost": outcome.lost, "confirmed writes lost": outcome.lost_confirmed,
            "two writable primaries": f"{outcome.two_primaries_s:g} s", "longest time without writes": f"{outcome.longest_pause_s:g} s"}


def soak_row(layout: Layout, outcome: Outcome) -> Row:
    return {"instances": layout.instances, "`confirming-replicas`": layout.confirmations, "seed": outcome.seed, "faults": outcome.faults,
            "failovers": outcome.failovers, "confirmed writes": outcome.confirmed, "confirmed writes lost": outcome.lost_confirmed,
            "two writable primaries": f"{outcome.two_primaries_s:g} s"}


def lines(results: Results) -> tuple[list[str], bool]:
    """Returns the table, and whether every run in it has passed."""
    rows: list[Row] = []
    passed = True
    for layout in LAYOUTS.values():
        for side in SIDES:
            if fields := results.get(layout.name, {}).get(side.name):
                outcome = Outcome(**fields)
                rows.append(partition_row(layout, side, outcome) if outcome.seed is None else soak_row(layout, outcome))
                passed &= not outcome.failures(side)
    if not rows:
        return [], False
    cells = [list(rows[0]), *(["unknown" if value is None else str(value) for value in row.values()] for row in rows)]
    header, *body = (f"| {' | '.join(row)} |" for row in cells)
    return [header, "|---" * len(rows[0]) + "|", *body, ""], passed
