"""Measures `cfgserver snapshot` of a pool of four groups on one host, beside `redis-cli --rdb` of each group in turn."""

import argparse
import contextlib
import os
import shutil
import subprocess
import time
from typing import Any

from scene import Cfgserver
from servers import planes
from servers.processes import Group, Workspace, status_number, wait_until
from servers.resp import call

GROUPS = 4
# With values of 1 KiB, the pool has 1 GiB.
KEYS_PER_GROUP = 262_144
VALUE_BYTES = 1_024
# The default of Redis 7, and none, which leaves only the transfer.
DELAYS_S = (5, 0)


def measure(plane_types: list[Any], given: argparse.Namespace, results: dict[str, dict[str, object]]) -> None:
    if Cfgserver not in plane_types:
        return
    found = results[Cfgserver.name]
    with Workspace() as workspace:
        plane = planes.Cfgserver(workspace)
        plane.binary = Cfgserver.binary
        plane.start()
        groups = [new_group(workspace, given.scaled(KEYS_PER_GROUP)) for _ in range(GROUPS)]
        servers = ", ".join(f'{{ name = "s{number}", instances = ["{group.primary.address()}", "{group.replicas[0].address()}"] }}'
                            for number, group in enumerate(groups))
        plane.command("apply", "--yes", workspace.write("fleet.toml", f"[pools.p]\nservers = [{servers}]\n")).check_returncode()
        output = os.path.join(workspace.folder, "copies")
        snapshot = [str(plane.binary), "snapshot", "p", "--output", output, "--node", plane.address(plane.ports[0])]
        one_by_one = [["redis-cli", "-p", str(group.replicas[0].port), "--rdb", f"{output}/{group.primary.port}.rdb"] for group in groups]
        for delay_s in DELAYS_S if given.scale == 1 else (0,):
            for group in groups:
                call(group.replicas[0].port, "CONFIG", "SET", "repl-diskless-sync-delay", delay_s)
            # The runs alternate, so that a busy machine slows both down alike.
            runs = [(timed([snapshot], output), timed(one_by_one, output)) for _ in range(given.runs)]
            found[f"delay {delay_s} s: snapshot s"] = [seconds for (seconds, _), _ in runs]
            found[f"delay {delay_s} s: redis-cli --rdb s"] = [seconds for _, (seconds, _) in runs]
            found[f"delay {delay_s} s: snapshot's peak memory MiB"] = max(memory_mib for (_, memory_mib), _ in runs)


def new_group(workspace: Workspace, keys: int) -> Group:
    # The values would compress to almost nothing.
    options = ["--enable-debug-command", "yes", "--rdbcompression", "no"]
    group = Group(workspace, "keys", 0, options)
    # This command is not replicated, so the replica comes afterwards.
    call(group.primary.port, "DEBUG", "POPULATE", keys, "key", VALUE_BYTES, timeout=60)
    group.add_replicas(workspace, 1, options)
    wait_until("the replica is in sync", 60, lambda: group.replicas[0].follows(group.primary.port))
    return group


def timed(commands: list[list[str]], output: str) -> tuple[float, float]:
    """Runs commands in turn that write to the folder `output`. Returns their seconds and their peak memory in MiB."""
    os.mkdir(output)
    began = time.monotonic()
    memory_kib = 0
    for words in commands:
        with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
            while process.poll() is None:
                # A process that has just exited shows no memory.
                with contextlib.suppress(StopIteration):
                    memory_kib = max(memory_kib, status_number(f"/proc/{process.pid}", "VmHWM"))
                time.sleep(0.02)
            if process.returncode != 0:
                raise RuntimeError(f"{words[0]}: {process.communicate()[1]}")
    seconds = time.monotonic() - began
    shutil.rmtree(output)
    return round(seconds, 1), round(memory_kib / 1_024, 1)
