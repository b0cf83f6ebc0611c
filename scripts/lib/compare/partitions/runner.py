"""Starts runs concurrently, each in network and process namespaces of its own, and judges their outcomes."""

import json
import os
import pickle
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import Any

from partitions.run import Outcome, Run
from servers.processes import say
from stories.deployment import POLL_S, STORY_LOG, Cancelled
from stories.runner import save_logs

# The servers end with their run, and the run ends with this process, also after kill -9.
ENCLOSURE = ("setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--")
PROGRAMS = ("ip", "nft", "setpriv", "unshare")
TIMELINE_LINES = 60
# The folders that hold the packages `partitions` and `servers`.
IMPORT_PATH = os.pathsep.join(map(str, Path(__file__).resolve().parents[1:3]))

# Layout name -> side name -> the fields of an outcome.
Results = dict[str, dict[str, dict[str, Any]]]


def missing_requirements() -> list[str]:
    missing = [program for program in PROGRAMS if not shutil.which(program)]
    return missing if os.geteuid() == 0 else ["root", *missing]


def run_all(runs: Sequence[Run], jobs: int, logs: Path, results: Results, failed: list[str]) -> None:
    """Adds each outcome to `results`, and an entry to `failed` for each run that failed or could not be staged."""
    cancelled = threading.Event()

    def record(run: Run) -> None:
        own_logs = logs / run.layout.name / run.side.name
        try:
            outcome = enclose(run, own_logs, cancelled)
        except RuntimeError as error:
            failures = [str(error)]
        else:
            results.setdefault(run.layout.name, {})[run.side.name] = asdict(outcome)
            failures = outcome.failures(run.side)
        say(f"{run}: {'; '.join(failures) or 'done'}")
        if failures:
            failed.append("\n    ".join([f"{run}: {'; '.join(failures)}", f"logs: {own_logs}", *timeline(own_logs / STORY_LOG)]))

    pool = ThreadPoolExecutor(jobs)
    try:
        for future in [pool.submit(record, run) for run in runs]:
            future.result()
    finally:
        cancelled.set()
        pool.shutdown(cancel_futures=True)


def enclose(run: Run, logs: Path, cancelled: threading.Event) -> Outcome:
    """Carries out a run in a child process, and saves the logs however that ends."""
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    errors = logs / "harness.log"
    with tempfile.TemporaryDirectory(prefix="cfgserver-partitions.", ignore_cleanup_errors=True) as folder, errors.open("wb") as stderr:
        environment = {**os.environ, "TMPDIR": folder, "PYTHONPATH": IMPORT_PATH}
        with subprocess.Popen([*ENCLOSURE, sys.executable, "-m", "partitions"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr,
                              env=environment, start_new_session=True) as child:
            try:
                output = exchange(child, pickle.dumps(run), cancelled)
            finally:
                child.kill()
                for workspace in Path(folder).iterdir():
                    save_logs(workspace, logs)
    if child.returncode != 0:
        last_words = errors.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[2]
        raise RuntimeError(last_words or f"exit code {child.returncode}")
    return Outcome(**json.loads(output))


def exchange(child: subprocess.Popen[bytes], request: bytes | None, cancelled: threading.Event) -> bytes:
    """Sends the request to the child, and returns its output when it has exited."""
    while not cancelled.is_set():
        try:
            return child.communicate(request, timeout=POLL_S)[0]
        except subprocess.TimeoutExpired:
            request = None
    raise Cancelled


def timeline(log: Path) -> list[str]:
    lines = log.read_text(encoding="utf-8").splitlines() if log.exists() else []
    if len(lines) > TIMELINE_LINES:
        return [f"({len(lines) - TIMELINE_LINES} earlier lines are in {log})", *lines[-TIMELINE_LINES:]]
    return lines
