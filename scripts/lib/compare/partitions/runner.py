"""Starts runs concurrently, each in network and process namespaces of its own, and judges their outcomes."""

import threading
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from enclosure import enclose
from jobs import run_concurrently
from partitions.run import Outcome, Run
from servers.processes import say
from stories.deployment import STORY_LOG

TIMELINE_LINES = 60

# Layout name -> side name -> the fields of an outcome.
Results = dict[str, dict[str, dict[str, Any]]]


def run_all(runs: Sequence[Run], jobs: int, logs: Path, results: Results, failed: list[str]) -> None:
    """Adds each outcome to `results`, and an entry to `failed` for each run that failed or could not be staged."""

    def record(run: Run, cancelled: threading.Event) -> None:
        own_logs = logs / run.layout.name / run.side.name
        try:
            outcome = Outcome(**enclose("partitions", run, own_logs, cancelled))
        except RuntimeError as error:
            failures = [str(error)]
        else:
            results.setdefault(run.layout.name, {})[run.side.name] = asdict(outcome)
            failures = outcome.failures(run.side)
        say(f"{run}: {'; '.join(failures) or 'done'}")
        if failures:
            failed.append("\n    ".join([f"{run}: {'; '.join(failures)}", f"logs: {own_logs}", *timeline(own_logs / STORY_LOG)]))

    run_concurrently(runs, jobs, record)


def timeline(log: Path) -> list[str]:
    lines = log.read_text(encoding="utf-8").splitlines() if log.exists() else []
    if len(lines) > TIMELINE_LINES:
        return [f"({len(lines) - TIMELINE_LINES} earlier lines are in {log})", *lines[-TIMELINE_LINES:]]
    return lines
