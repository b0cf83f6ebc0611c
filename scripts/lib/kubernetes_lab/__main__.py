"""Installs the packaged chart, and does to it what Kubernetes and its operators do. Started by scripts/lib/chart.

usage: kubernetes_lab FOLDER [SCENE...]
"""

import os
import sys
import threading
from pathlib import Path

FOLDER = Path(sys.argv[1])
sys.path.append(str(FOLDER / "tools/python"))

import scenes
from clients import Writer
from cluster import Failure, run, start_cluster
from release import failures, report


def clear() -> None:
    """Removes what a scene has left, also after a failure."""
    for thread in threading.enumerate():
        if isinstance(thread, Writer):
            thread.stopping.set()
    for name in run("helm", "list", "--short").split():
        run("helm", "uninstall", name, "--cascade=foreground", "--wait")
    run("kubectl", "delete", "pods", "--all", "--grace-period=1")


def main() -> int:
    known = {name.removeprefix("scene_").replace("_", "-"): scene for name, scene in vars(scenes).items() if name.startswith("scene_")}
    os.chdir(FOLDER / "state")
    start_cluster(FOLDER)
    for name in sys.argv[2:] or known:
        try:
            known[name]()
        except Failure as failure:
            report(name, str(failure), is_ok=False)
            print(run("kubectl", "get", "pods", "--output=wide"))
            print(run("kubectl", "get", "events", "--field-selector=type=Warning", "--sort-by=lastTimestamp")[-4000:])
            print(run("kubectl", "logs", "--selector=app.kubernetes.io/name=cfgserver", "--prefix", "--tail=15", "--ignore-errors", codes=(0, 1)))
        clear()
    return 1 if failures else 0


sys.exit(main())
