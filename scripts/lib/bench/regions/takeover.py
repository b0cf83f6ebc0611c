"""Measures a takeover: the region with the primaries is cut off, the other one promotes its replicas, and the link returns."""

import json
import os
import time

from scene import Scene
from servers.processes import wait_until
from servers.resp import encode

SETTLE_S, CUT_S = 3, 5


def measure(binary, groups):
    with Scene(binary, groups, {"bj": 2, "nj": 3}) as scene:
        near, far = scene.writers("bj"), scene.writers("nj")
        time.sleep(SETTLE_S)
        scene.link.tell("cut")
        time.sleep(CUT_S)
        found = take_over(scene)
        far.stop()
        acknowledged = near.stop()
        scene.link.tell("open")
        found["old region follows, s"] = wait_following(scene)
        return found | compare(scene, acknowledged)


def take_over(scene):
    """Promotes all groups in nj; returns what was announced, and how long it took."""
    plan = wait_until("all groups can be taken over", 60, lambda: announced(scene) or time.sleep(0.2))
    started = time.monotonic()
    scene.cli("nj", "region", "takeover", "nj", "--lost", "bj", "--reason", "benchmark")
    return {"all moved, s": round(scene.wait_moved("nj") - started, 1), "announced bytes": plan["behind-bytes"],
            "age of that, ms": plan["unseen-ms"], "groups announced as unknown": plan["unknown"]}


def announced(scene):
    """What the command would do, or `None` while it would not promote all groups. Refused as long as primaries count as up."""
    words = ["region", "takeover", "nj", "--lost", "bj", "--check", "--json"]
    plan = json.loads(scene.cli("nj", *words, codes=(0, 1, 2)))
    return plan if plan["groups"] == len(scene.names) else None


def wait_following(scene):
    started = time.monotonic()
    for name, (old, new) in scene.groups.items():
        wait_until(f"the old primary of {name} follows the new one", 120, lambda: old.replicates_from(new) or time.sleep(0.05))
    return round(time.monotonic() - started, 1)


def compare(scene, acknowledged):
    """Compares what is missing with the reports and the saved commands.

    "groups without a file" above 0 is an expected failure where hundreds of resyncing servers share the nodes' disk: the leader waits only
    about 3 s for a file."""
    missing = scene.lost("nj", "from-bj", acknowledged)
    reports = json.loads(scene.cli("nj", "lost", "--json"))
    exact = sum(is_exact(scene, report, missing[report["group"]]) for report in reports)
    scene.workspace.keep_folder = exact < len(scene.names)
    return {"lost writes": sum(map(len, missing.values())), "reported writes": sum(report["writes"] or 0 for report in reports),
            "groups without a count": sum(report["writes"] is None for report in reports),
            "groups without a file": sum(report["file"] is None for report in reports), "groups exact to the byte": exact}


def is_exact(scene, report, missing):
    """Whether the saved commands of a group have all that it has lost, and are as long as reported."""
    if report["file"] is None:
        return not missing and report["bytes"] == 0
    node = next(node for node in scene.nodes if node.identity == report["node"])
    with open(os.path.join(node.lost, report["file"]), "rb") as file:
        commands = file.read().removeprefix(encode(["SELECT", 0]))
    words = commands.split(b"\r\n")
    # RPUSH, length, key, length, number
    saved = {int(words[at + 4]) for at, word in enumerate(words) if word == b"RPUSH" and words[at + 2] == b"from-bj"}
    return missing <= saved and len(commands) == report["bytes"]
