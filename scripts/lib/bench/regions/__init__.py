"""Measures a planned switch, a takeover, the return of a region and joined pools, with real Redis and a round trip of 30 ms."""

import json
import os
import subprocess
import sys
import tempfile

from scene import Cfgserver
from servers.processes import say

TRIES = 20
# Ends with this process, and takes all that runs inside with it. Before other work of the machine, which would be measured too.
ENCLOSURE = ["nice", "-n", "-5", "setpriv", "--pdeathsig", "KILL",
             "unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]


def measure(planes, given, results):
    enclosed(planes, given, results, "regions", given.scaled(TRIES))


def measure_joined(planes, given, results):
    enclosed(planes, given, results, "joined", given.scaled(1_000))


def enclosed(planes, given, results, section, amount):
    """`amount` is the number of tries for regions, and the thousandths of the usual counts for joined pools."""
    if Cfgserver not in planes:
        return
    if os.geteuid() != 0:
        raise RuntimeError("root is needed, for network namespaces")
    folder = tempfile.mkdtemp(prefix="cfgserver-regions.")
    file = os.path.join(folder, "results.json")
    words = [sys.executable, os.path.dirname(__file__), section, given.binary, given.region_groups[0], amount, file]
    finished = subprocess.run([*ENCLOSURE, *map(str, words)], env={**os.environ, "TMPDIR": folder}, check=False)
    if os.path.exists(file):
        with open(file, encoding="utf-8") as text:
            results[Cfgserver.name].update(json.load(text))
    if finished.returncode != 0:
        raise RuntimeError(f"exit code {finished.returncode}; the logs are in {folder}")
    os.remove(file)
    if os.listdir(folder):
        say(f"    the logs of what went wrong are in {folder}")
    else:
        os.rmdir(folder)
