"""Observes the group `orders` from the workstation."""

from .checks import expect, wait_until
from .hosts import Lab, Machine
from .page import PASSWORD

REDIS_CLI = f"redis-cli --no-auth-warning -a {PASSWORD}"


def redis_cli(lab: Lab, machine: Machine, port: int) -> str:
    tls = " --tls --cacert ca.crt --cert client.crt --key client.key" if port in lab.tls_ports else ""
    return f"timeout 20 redis-cli --no-auth-warning -h {machine.address} -p {port}{tls}"


def ask_redis(lab: Lab, machine: Machine, commands: str) -> str:
    return lab.workstation.attempt(f"{redis_cli(lab, machine, 6379)} -a {lab.redis_password}", commands + "\n").output


def ask_sentinel_port(lab: Lab, machine: Machine, command: str) -> str:
    """Asks as an application does, whether a node or a Sentinel has that port."""
    login = " --user {} --pass {}".format(*lab.node_login) if lab.node_login else ""
    return lab.workstation.attempt(f"{redis_cli(lab, machine, 26379)}{login} {command}").output


def primary(lab: Lab, asked: Machine | None = None) -> Machine:
    """Returns the primary that a node names, by default the first node."""
    node = asked or lab.first
    reply = ask_sentinel_port(lab, node, "SENTINEL GET-MASTER-ADDR-BY-NAME orders")
    named = [machine for machine in lab.machines if {machine.address, machine.dns_name} & set(reply.split())]
    expect(named, f"{node.name} names no primary: {reply}")
    return named[0]


def replicas(lab: Lab) -> list[Machine]:
    current = primary(lab)
    return [machine for machine in lab.machines if machine is not current]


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


def crash_primary(lab: Lab) -> None:
    """Kills the primary, and starts it again once a replica has taken over."""
    old = primary(lab)
    old.type("kill -KILL $(pidof redis-server); systemctl stop redis-server")
    others = [machine for machine in lab.machines if machine is not old]
    wait_until("a replica is promoted", lambda: any("role:master" in ask_redis(lab, machine, "INFO replication") for machine in others))
    old.type("systemctl start redis-server")
    wait_until_healthy(lab)
    expect(primary(lab) is not old, "the crashed primary is still named")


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
