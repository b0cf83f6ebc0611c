"""Prints the summary of scripts/test from the files that it has collected in a folder."""

import os
import sys
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

SLOWEST = 20


class PhaseStart(NamedTuple):
    name: str
    wall: float
    cpu: float

    @classmethod
    def parse(cls, line: str) -> "PhaseStart":
        wall, ticks, name = line.split(maxsplit=2)
        return cls(name, float(wall), int(ticks) / os.sysconf("SC_CLK_TCK"))


def print_slowest_tests(junit: Path) -> None:
    cases = ElementTree.parse(junit).iter("testcase")
    times = sorted(((float(case.get("time", "0")), case.attrib["name"]) for case in cases), reverse=True)
    print(f"slowest of {len(times)} tests")
    for seconds, name in times[:SLOWEST]:
        print(f"{seconds:8.1f} s  {name}")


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
    for name, show in [("junit.xml", print_slowest_tests), ("sweeps", print_sweeps), ("phases", print_phases)]:
        if (folder / name).exists():
            show(folder / name)


if __name__ == "__main__":
    main()
