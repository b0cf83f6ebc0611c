"""Carries out one run, in the namespaces that the runner has made."""

from defaults.deployment import DefaultDeployment
from defaults.faults import FAULTS
from defaults.run import Outcome, Run
from enclosure import run_enclosed
from servers.processes import Workspace
from stories.client import GAP_S
from stories.deployment import INFO_PERIOD_S, NotRecovered

# Twice Sentinel's down-after. After a split election it would need six minutes, which the run does not wait for.
OUTAGE_LIMIT_S = 60


def carry_out(run: Run, workspace: Workspace) -> Outcome:
    deployment = DefaultDeployment(workspace, run.plane)
    deployment.set_up()
    deployment.sleep(run.delay_s)
    deployment.begin_fault(run.fault)
    FAULTS[run.fault].inject(deployment)
    try:
        await_aftermath(deployment)
        topology = deployment.await_recovery()
    except NotRecovered:
        topology = deployment.topology()
    outcome = deployment.outcome(topology)
    deployment.note(f"outcome: {outcome}")
    deployment.note_status()
    return outcome


def await_aftermath(deployment: DefaultDeployment) -> None:
    """Waits for writes, and then until the nodes have looked at every instance again: they may still replace a restarted primary."""
    # The last writes before the fault must not count as a recovery.
    deployment.sleep(2 * GAP_S)
    if not deployment.poll(deployment.clients[0].is_served, OUTAGE_LIMIT_S):
        raise NotRecovered
    deployment.sleep(INFO_PERIOD_S)


if __name__ == "__main__":
    run_enclosed("defaults", carry_out)
