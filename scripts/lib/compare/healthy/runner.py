"""Starts runs concurrently, each in namespaces of its own."""

import threading
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from enclosure import enclose
from healthy.outcome import Outcome
from jobs import run_concurrently
from servers.processes import say
from stories.runner import PlaneType, Results

# Several starts at once would delay the elections.
STAGGER_S = 2


@dataclass(frozen=True)
class Run:
    story: str
    plane: PlaneType

    def __str__(self) -> str:
        return f"{self.story} with {self.plane.name}"


def run_all(runs: Sequence[Run], jobs: int, logs: Path, results: Results, failed: list[str]) -> None:
    """Adds each outcome to `results`, and a line to `failed` for each run that could not be staged."""

    def record(run: Run, cancelled: threading.Event) -> None:
        own_logs = logs / run.story / run.plane.name
        try:
            fields = enclose("healthy", run, own_logs, cancelled)
        except RuntimeError as error:
            failed.append(f"{run}: {error}; logs: {own_logs}")
            say(f"failed: {run}: {error}")
        else:
            results[run.story][run.plane.name] = fields
            say(f"{run}: {Outcome.parse(fields)}")

    run_concurrently(runs, jobs, record, STAGGER_S)
