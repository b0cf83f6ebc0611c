"""Carries out one run, in the namespaces that the runner has made. Reads the pickled `Run`, and prints its outcome as JSON."""

import json
import os
import pickle
import sys
from dataclasses import asdict
from pathlib import Path

from partitions.deployment import PartitionedDeployment
from partitions.faults import Faults, inject_randomly, partition_once
from partitions.run import Outcome, Run
from servers.planes import Cfgserver
from servers.processes import Redis, Workspace
from stories.deployment import GROUP, NotRecovered


def carry_out(run: Run, workspace: Workspace) -> Outcome:
    deployment = PartitionedDeployment(workspace, run)
    deployment.set_up()
    faults = Faults(deployment)
    try:
        if run.soak:
            inject_randomly(faults, run.soak)
        else:
            partition_once(faults)
        topology = deployment.await_recovery()
    except NotRecovered:
        deployment.note("the group has not recovered")
        topology = deployment.topology()
    outcome = deployment.outcome(topology, faults.count)
    if isinstance(deployment.plane, Cfgserver):
        Path(workspace.folder, "status.log").write_text(deployment.plane.command("status", GROUP).stdout, encoding="utf-8")
    return outcome


def main() -> None:
    # Outside of its own namespaces, a run would change the routes and the firewall of the machine.
    if os.getpid() != 1:
        sys.exit("use scripts/compare --partitions")
    run: Run = pickle.load(sys.stdin.buffer)
    Cfgserver.binary, Redis.program = run.cfgserver_program, run.redis_program
    with Workspace(keep_folder=True) as workspace:
        print(json.dumps(asdict(carry_out(run, workspace))))


if __name__ == "__main__":
    main()
