"""Carries out a run in a child process that has network and process namespaces of its own."""

import contextlib
import json
import os
import pickle
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from servers.planes import Cfgserver
from servers.processes import Redis, Workspace
from stories.deployment import POLL_S, Cancelled
from stories.planes import Earlier
from stories.runner import save_logs

# The servers end with their run, and the run ends with this process, also after kill -9.
ENCLOSURE = ("setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--")
PROGRAMS = ("ip", "nft", "setpriv", "unshare")
# The folders that hold the comparisons and the package `servers`.
IMPORT_PATH = os.pathsep.join(map(str, Path(__file__).resolve().parents[:2]))


def missing_requirements() -> list[str]:
    missing = [program for program in PROGRAMS if not shutil.which(program)]
    return missing if os.geteuid() == 0 else ["root", *missing]


def enclose(package: str, run: object, logs: Path, cancelled: threading.Event) -> dict[str, Any]:
    """Gives a run to the `__main__` of a package, and returns the fields of its outcome. Saves the logs however the run ends."""
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    errors = logs / "harness.log"
    with (tempfile.TemporaryDirectory(prefix=f"cfgserver-{package}.", ignore_cleanup_errors=True) as folder, errors.open("wb") as stderr,
          tempfile.TemporaryFile() as request):
        # Not a pipe: `communicate` never sends input that it had not sent by its first timeout.
        pickle.dump((run, Cfgserver.binary, Earlier.binary, Redis.program), request)
        request.seek(0)
        environment = {**os.environ, "TMPDIR": folder, "PYTHONPATH": IMPORT_PATH}
        with subprocess.Popen([*ENCLOSURE, sys.executable, "-m", package], stdin=request, stdout=subprocess.PIPE, stderr=stderr,
                              env=environment, start_new_session=True) as child:
            try:
                output = wait_for_output(child, cancelled)
            finally:
                child.kill()
                for workspace in Path(folder).iterdir():
                    save_logs(workspace, logs)
    if child.returncode != 0:
        last_words = errors.read_text(encoding="utf-8", errors="replace").strip().rpartition("\n")[2]
        raise RuntimeError(last_words or f"exit code {child.returncode}")
    return json.loads(output)


def wait_for_output(child: subprocess.Popen[bytes], cancelled: threading.Event) -> bytes:
    """Returns the child's output when it has exited."""
    while not cancelled.is_set():
        with contextlib.suppress(subprocess.TimeoutExpired):
            return child.communicate(timeout=POLL_S)[0]
    raise Cancelled


def run_enclosed(option: str, carry_out: Callable[[Any, Workspace], Any]) -> None:
    """The child's side of `enclose`: reads the run, and prints its outcome, a dataclass, as JSON. `option` starts such runs."""
    # Outside of its own namespaces, a run would change the routes and the firewall of the machine.
    if os.getpid() != 1:
        sys.exit(f"use scripts/compare --{option}")
    run, Cfgserver.binary, Earlier.binary, Redis.program = pickle.load(sys.stdin.buffer)
    with Workspace(keep_folder=True) as workspace:
        print(json.dumps(asdict(carry_out(run, workspace))))
