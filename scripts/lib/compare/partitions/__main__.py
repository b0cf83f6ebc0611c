"""Carries out one run, in the namespaces that the runner has made."""

from pathlib import Path

from enclosure import run_enclosed
from partitions.deployment import PartitionedDeployment
from partitions.faults import Faults, inject_randomly, partition_once
from partitions.run import Outcome, Run
from servers.planes import Cfgserver
from servers.processes import Workspace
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


if __name__ == "__main__":
    run_enclosed("partitions", carry_out)
