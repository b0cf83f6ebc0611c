"""Observes the group `orders` from the workstation."""

from .checks import expect, wait_until
from .hosts import Lab, Machine
from .page import PASSWORD

REDIS_CLI = f"redis-cli --no-auth-warning -a {PASSWORD}"


def ask_redis(lab: Lab, machine: Machine, commands: str) -> str:
    return lab.workstation.attempt(f"timeout 20 {REDIS_CLI} -h {machine.address}", commands + "\n").output


def primary(lab: Lab, asked: Machine | None = None) -> Machine:
    """Returns the primary that a node names, by default the first node."""
    node = asked or lab.first
    reply = node.type("redis-cli -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME orders")
    named = [machine for machine in lab.machines if machine.address in reply.split()]
    expect(named, f"{node.name} names no primary: {reply}")
    return named[0]


def is_healthy(lab: Lab) -> bool:
    # Redis is asked too, because the nodes may not have noticed a restart yet.
    replication = "".join(ask_redis(lab, machine, "INFO replication") for machine in lab.machines)
    if replication.count("role:master") != 1 or replication.count("master_link_status:up") != 2:
        return False
    if lab.first.attempt("cfgserver status orders").output.count("up, could take over") != 2:
        return False
    status = lab.first.attempt("cfgserver status")
    return status.code == 0 and "3 of 3 nodes" in status.output


def wait_until_healthy(lab: Lab) -> None:
    wait_until("three nodes report OK, and one primary has two replicas", lambda: is_healthy(lab))


def store(lab: Lab, value: str) -> None:
    """Writes a value, and waits until every instance has it."""
    ask_redis(lab, primary(lab), f"SET marker {value}")
    wait_until(f"all instances have {value}", lambda: is_stored(lab, value))


def is_stored(lab: Lab, value: str) -> bool:
    return all(ask_redis(lab, machine, "GET marker") == value for machine in lab.machines)


def expect_recovery(lab: Lab, value: str) -> None:
    """Checks that the group recovers without an operator, has kept the stored value, and accepts writes."""
    wait_until_healthy(lab)
    expect(is_stored(lab, value), f"an instance has lost the value {value}")
    store(lab, f"after-{value}")
