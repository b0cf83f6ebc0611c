"""Measures what a keeper of thousands of quiet groups costs: a simulated fleet whose instances send nothing but PINGs."""

import time

from scene import KEEP_FOLDER, Cfgserver, Cost, Fleet, name_of
from servers.processes import LOCALHOST, Workspace, wait_until
from servers.resp import section, try_call

GROUPS, SECONDS, SETTLE_S = 5_000, 60, 15
# The hosts of the primaries, and those of their replicas.
HERE, THERE = "127.100.0.0/16", "127.101.0.0/16"
KEEPER = "127.100.255.254"


def fleet_file(fleet: Fleet) -> str:
    text = f'[zones]\na = "{HERE}"\nb = "{THERE}"\n[regions]\nbj = ["a"]\nnj = ["b"]\n'
    for number in range(fleet.count):
        instances = ", ".join(f'"{fleet.address(number, member)}:{fleet.port}"' for member in range(2))
        text += f"[groups.{name_of(number)}]\ninstances = [{instances}]\n"
    return text


def measure(groups, seconds):
    with Workspace(KEEP_FOLDER) as workspace:
        fleet = Fleet(workspace, Cfgserver.binary, Cfgserver.name, groups)
        plane, port = Cfgserver(workspace, [LOCALHOST]), workspace.port()
        plane.start()
        plane.apply(fleet_file(fleet), 120)
        started = time.monotonic()
        process = plane.start_keeper(f"{KEEPER}:{port}")

        def passes_all_on():
            time.sleep(0.5)
            info = section(try_call(port, "INFO", host=KEEPER))
            return info.get("keeper_replicas") == info.get("keeper_groups_receiving") == str(groups)

        wait_until("the keeper replies", 20, lambda: try_call(port, "PING", host=KEEPER) == "PONG")
        wait_until("all replicas follow the keeper", 300, passes_all_on)
        known_s = round(time.monotonic() - started, 1)
        time.sleep(min(SETTLE_S, seconds))
        cost = Cost(process)
        before, started = cost.cpu_s(), time.monotonic()
        time.sleep(seconds)
        return {"cpu %": round((cost.cpu_s() - before) * 100 / (time.monotonic() - started), 1),
                "memory MiB": round(cost.memory_mib()), "all follow it after s": known_s}
