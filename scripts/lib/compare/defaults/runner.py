"""Starts runs concurrently, each in namespaces of its own."""

import random
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from defaults.run import Outcome, Run
from enclosure import enclose
from jobs import run_concurrently
from servers.processes import say
from stories.runner import PlaneType

# The longest period of either system's probes, that of INFO.
PROBE_CYCLE_S = 10
# Starting six servers is the only work of a run. Ten such starts at once would delay the elections.
STAGGER_S = 2

# Fault name -> plane name -> the fields of each outcome.
Results = dict[str, dict[str, list[dict[str, Any]]]]


def plan(faults: Sequence[str], planes: Sequence[PlaneType], count: int) -> list[Run]:
    """Spreads the runs of each row over the cycle of the probes, and over the time of the comparison."""
    return [Run(fault, plane, index + 1, delay_s=PROBE_CYCLE_S * (index + random.random()) / count)
            for index in range(count) for fault in faults for plane in planes]


def run_all(runs: Sequence[Run], jobs: int, logs: Path, results: Results, failed: list[str]) -> None:
    """Adds each outcome to `results`, and a line to `failed` for each run that could not be staged."""
    for run in runs:
        results.setdefault(run.fault, {})[run.plane.name] = []

    def record(run: Run, cancelled: threading.Event) -> None:
        own_logs = logs / run.fault / f"{run.plane.name}-{run.number}"
        try:
            fields = enclose("defaults", run, own_logs, cancelled)
        except RuntimeError as error:
            failed.append(f"{run}: {error}; logs: {own_logs}")
            say(f"failed: {run}: {error}")
        else:
            results[run.fault][run.plane.name].append(fields)
            say(f"{run}: {Outcome(**fields)}")

    run_concurrently(runs, jobs, record, STAGGER_S)
