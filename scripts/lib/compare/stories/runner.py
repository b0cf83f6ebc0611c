"""Runs stories concurrently, each run with its own processes."""

import contextlib
import shutil
import threading
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from jobs import run_concurrently
from servers.planes import Cfgserver, Sentinel
from servers.processes import Workspace, say
from servers.resp import Closed
from stories.deployment import Deployment, NotRecovered
from stories.outcome import Outcome
from stories.story import Story

PlaneType = type[Sentinel] | type[Cfgserver]
# Story name -> plane name -> the fields of an outcome.
Results = dict[str, dict[str, dict[str, Any]]]


def run_all(runs: Sequence[tuple[Story, PlaneType]], jobs: int, logs: Path, results: Results, failed: list[str]) -> None:
    """Adds each outcome to `results`, and a line to `failed` for each run that could not be staged."""

    def record(pair: tuple[Story, PlaneType], cancelled: threading.Event) -> None:
        story, plane = pair
        try:
            outcome = run(story, plane, logs / story.name / plane.name, cancelled)
        except (RuntimeError, OSError, Closed) as error:
            failed.append(f"{story.name} with {plane.name}: {error}")
            say(f"failed: {story.name} with {plane.name}: {error}")
        else:
            results[story.name][plane.name] = asdict(outcome)
            say(f"{story.name} with {plane.name}: {outcome}")

    run_concurrently(runs, jobs, record)


def run(story: Story, plane: PlaneType, logs: Path, cancelled: threading.Event) -> Outcome:
    with contextlib.ExitStack() as cleanup:
        workspace = cleanup.enter_context(Workspace())
        cleanup.callback(save_logs, Path(workspace.folder), logs)
        deployment = Deployment(workspace, plane(workspace), cancelled, rewrites_config=story.rewrites_config)
        cleanup.callback(deployment.close)
        try:
            story.steps(deployment)
            topology = deployment.await_recovery()
        except NotRecovered:
            topology = deployment.topology()
        outcome = deployment.finish(topology)
        deployment.note(f"outcome: {outcome}")
        deployment.note_status()
        return outcome


def save_logs(workspace: Path, logs: Path) -> None:
    logs.mkdir(parents=True, exist_ok=True)
    for log in workspace.glob("*.log"):
        shutil.copy(log, logs)
