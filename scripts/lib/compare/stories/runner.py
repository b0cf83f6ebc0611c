"""Runs stories concurrently, each run with its own processes."""

import contextlib
import shutil
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import Any

from servers.planes import Cfgserver, Sentinel
from servers.processes import Workspace, say
from servers.resp import Closed
from stories.deployment import GROUP, Deployment, NotRecovered
from stories.outcome import Outcome
from stories.story import Story

PlaneType = type[Sentinel] | type[Cfgserver]
# Story name -> plane name -> the fields of an outcome.
Results = dict[str, dict[str, dict[str, Any]]]


def run_all(runs: Sequence[tuple[Story, PlaneType]], jobs: int, logs: Path, results: Results, failed: list[str]) -> None:
    """Adds each outcome to `results`, and a line to `failed` for each run that could not be staged."""
    cancelled = threading.Event()

    def record(story: Story, plane: PlaneType) -> None:
        try:
            outcome = run(story, plane, logs / story.name / plane.name, cancelled)
        except (RuntimeError, OSError, Closed) as error:
            failed.append(f"{story.name} with {plane.name}: {error}")
            say(f"failed: {story.name} with {plane.name}: {error}")
        else:
            results[story.name][plane.name] = asdict(outcome)
            say(f"{story.name} with {plane.name}: {outcome}")

    pool = ThreadPoolExecutor(jobs)
    try:
        for future in [pool.submit(record, story, plane) for story, plane in runs]:
            future.result()
    finally:
        cancelled.set()
        pool.shutdown(cancel_futures=True)


def run(story: Story, plane: PlaneType, logs: Path, cancelled: threading.Event) -> Outcome:
    with contextlib.ExitStack() as cleanup:
        workspace = cleanup.enter_context(Workspace())
        cleanup.callback(save_logs, Path(workspace.folder), logs)
        deployment = Deployment(workspace, plane(workspace), cancelled)
        cleanup.callback(deployment.close)
        try:
            story.steps(deployment)
            topology = deployment.await_recovery()
        except NotRecovered:
            topology = deployment.topology()
        outcome = deployment.finish(topology)
        deployment.note(f"outcome: {outcome}")
        if isinstance(deployment.plane, Cfgserver):
            deployment.note(f"cfgserver status\n{deployment.plane.command('status', GROUP).stdout}")
        return outcome


def save_logs(workspace: Path, logs: Path) -> None:
    logs.mkdir(parents=True, exist_ok=True)
    for log in workspace.glob("*.log"):
        shutil.copy(log, logs)
