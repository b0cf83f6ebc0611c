"""Prints the summary of scripts/test from the files that it has collected in a folder."""

import os
import sys
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

COSTLIEST = 15


class PhaseStart(NamedTuple):
    name: str
    wall: float
    cpu: float

    @classmethod
    def parse(cls, line: str) -> "PhaseStart":
        wall, ticks, name = line.split(maxsplit=2)
        return cls(name, float(wall), int(ticks) / os.sysconf("SC_CLK_TCK"))


class Cost(NamedTuple):
    cpu: float
    wall: float
    area: str
    test: str


def read_costs(junit: Path) -> list[Cost]:
    ticks = {}
    recorded = junit.with_name("cpu")
    for line in recorded.read_text().splitlines() if recorded.exists() else []:
        count, binary, test = line.split(maxsplit=2)
        ticks[binary, test] = int(count)
    costs = []
    for case in ElementTree.parse(junit).iter("testcase"):
        binary, test = case.attrib["classname"], case.attrib["name"]
        area = f"it::{test.split('::')[0]}" if binary == "cfgserver::it" else binary.removeprefix("cfgserver").lstrip("-:")
        costs.append(Cost(ticks.get((binary, test), 0) / os.sysconf("SC_CLK_TCK"), float(case.get("time", "0")), area, test))
    return costs


def print_costs(junit: Path) -> None:
    costs = read_costs(junit)
    areas = []
    for area in {cost.area for cost in costs}:
        own = [cost for cost in costs if cost.area == area]
        areas.append(Cost(sum(cost.cpu for cost in own), sum(cost.wall for cost in own), area, f"{area} ({len(own)} tests)"))
    for title, rows in [(f"costliest of {len(costs)} tests", costs), ("costliest areas", areas)]:
        print(f"{'CPU':>10}{'wall':>10}  {title}")
        for row in sorted(rows, reverse=True)[:COSTLIEST]:
            print(f"{row.cpu:8.1f} s{row.wall:8.1f} s  {row.test}")


def print_sweeps(sweeps: Path) -> None:
    print("seeds")
    for line in sorted(sweeps.read_text().splitlines()):
        print(f"    {line}")


def print_phases(phases: Path) -> None:
    starts = [PhaseStart.parse(line) for line in phases.read_text().splitlines()]
    total = (starts[0]._replace(name="total"), starts[-1])
    print(f"{'phase':34}{'wall':>8}{'CPU':>10}")
    for start, end in [*zip(starts, starts[1:]), total]:
        print(f"    {start.name:30}{end.wall - start.wall:6.0f} s{end.cpu - start.cpu:8.0f} s")


def main() -> None:
    folder = Path(sys.argv[1])
    for name, show in [("junit.xml", print_costs), ("sweeps", print_sweeps), ("phases", print_phases)]:
        if (folder / name).exists():
            show(folder / name)


if __name__ == "__main__":
    main()
