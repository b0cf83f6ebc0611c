"""Carries out one run, in the namespaces that the runner has made."""

from enclosure import run_enclosed
from healthy.catalog import STORIES
from healthy.fleet import Fleet
from healthy.outcome import Outcome
from healthy.runner import Run
from servers.processes import Workspace


def carry_out(run: Run, workspace: Workspace) -> Outcome:
    fleet = Fleet(workspace, run.plane)
    STORIES[run.story].steps(fleet)
    return fleet.finish()


if __name__ == "__main__":
    run_enclosed("stories", carry_out)
