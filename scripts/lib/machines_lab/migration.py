"""Three real Sentinels, and the page that replaces them."""

import re

from . import recipes
from .application import FLOATING_ADDRESS, FLOATING_NAME, Application, FloatingApplication, writing
from .certificates import issue_certificates
from .checks import expect, wait_until
from .group import ask_redis, ask_sentinel_port, crash_primary, primary, wait_until_healthy
from .hosts import Lab, Machine
from .page import PASSWORD, Page
from .recipes import INSTALLATION, configure_nodes

MIGRATING = Page("start/migrating-from-sentinel.md")
ENABLE_FAILOVER = MIGRATING.line("cfgserver import --mode manage --apply")

SCRIPT = "/usr/local/bin/move-address"
MOVE_ADDRESS = f"""#!/bin/sh
if ip -4 -oneline address | grep -q " $(getent hosts "$6" | cut -d ' ' -f 1)/"; then
  ip address add {FLOATING_ADDRESS}/24 dev host0
  arping -U -c 1 -I host0 {FLOATING_ADDRESS}
else
  ip address delete {FLOATING_ADDRESS}/24 dev host0
fi
exit 0
"""
SENTINEL_MAY_MOVE_ADDRESSES = """[Service]
PrivateUsers=no
AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW
CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW
RestrictAddressFamilies=AF_NETLINK AF_PACKET
SystemCallFilter=
NoExecPaths=
"""
REDIS_TLS = """port 0
tls-port {port}
tls-cert-file /etc/redis/node.crt
tls-key-file /etc/redis/node.key
tls-ca-cert-file /etc/redis/ca.crt
tls-auth-clients no
tls-replication yes
"""
NODE_TLS = """tls-cert-file = "/etc/cfgserver/node.crt"
tls-key-file = "/etc/cfgserver/node.key"
tls-ca-cert-file = "/etc/cfgserver/ca.crt"
tls-auth-clients = "no"
tls-peers = "yes"
"""


def start_sentinels(lab: Lab, primary_host: str, more_lines: str = "") -> None:
    """Makes the first instance the primary, and monitors it with Debian's sentinel.conf. `{name}` in the lines is the host's name."""
    for machine in lab.machines[1:]:
        ask_redis(lab, machine, f"REPLICAOF {primary_host} 6379\nCONFIG REWRITE")
    for machine in lab.machines:
        machine.type(f"sed -i 's/mymaster/orders/; s/orders 127.0.0.1/orders {primary_host}/' /etc/redis/sentinel.conf")
        machine.type("cat >>/etc/redis/sentinel.conf", f"sentinel auth-pass orders {PASSWORD}\n" + more_lines.format(name=machine.dns_name))
        machine.type("systemctl daemon-reload; systemctl enable --now redis-sentinel")
    for machine in lab.machines:
        machine.wait_for("grep -c '^sentinel known-' /etc/redis/sentinel.conf", "4")


def has_node_on_sentinel_port(lab: Lab, machine: Machine) -> bool:
    return "raft_role" in ask_sentinel_port(lab, machine, "INFO raft")


def replace_sentinels(lab: Lab) -> None:
    """Types the page from its import on."""
    lab.first.type(MIGRATING.block("cfgserver import /etc/redis/sentinel.conf"))
    wait_until_healthy(lab)
    expect(lab.first.attempt(ENABLE_FAILOVER).code != 0, "failover is enabled beside Sentinels")
    for machine in lab.machines:
        expect(not has_node_on_sentinel_port(lab, machine), f"the node has taken the port of the Sentinel on {machine.name}")
        machine.type(MIGRATING.line("systemctl disable --now redis-sentinel"))
        wait_until(f"the node on {machine.name} has Sentinel's port", lambda: has_node_on_sentinel_port(lab, machine))  # noqa: B023
    lab.first.type(ENABLE_FAILOVER)
    lab.first.type(MIGRATING.line("cfgserver group set"))
    wait_until_healthy(lab)


def migrate_plain(lab: Lab) -> None:
    recipes.configure_redis(lab)
    start_sentinels(lab, lab.first.address)
    with writing(Application(lab)) as application:
        recipes.install_package(lab.machines)
        recipes.install_cluster_files(lab, MIGRATING.line("cfgserver init"))
        recipes.wait_for_nodes(lab)
        replace_sentinels(lab)
    expect(not application.failures, f"the client has failed: {application.failures[:3]}")
    application.expect_no_loss()


def start_group_with_everything(lab: Lab) -> None:
    # Without addresses in the certificates, a client that is given an address fails its check.
    issue_certificates(lab, lambda machine: f"DNS:{machine.dns_name},DNS:{FLOATING_NAME}")
    lab.tls_ports = {6379, 26379}
    for machine in lab.machines:
        machine.type("cat >>/etc/hosts", "".join(f"{other.address} {other.dns_name}\n" for other in lab.machines))
        machine.type("install -m 640 -g redis ca.crt node.crt node.key /etc/redis/")
        machine.write(SCRIPT, MOVE_ADDRESS, mode="755")
        machine.write("/etc/systemd/system/redis-sentinel.service.d/override.conf", SENTINEL_MAY_MOVE_ADDRESSES)
        machine.write("redis.conf", recipes.PREPARE_REDIS.block("bind ") + REDIS_TLS.format(port=6379) + f"replica-announce-ip {machine.dns_name}\n")
        recipes.install_redis_conf(machine)
        machine.type("sed -i '/^port /d; s/-hostnames no/-hostnames yes/' /etc/redis/sentinel.conf")
    lab.first.type(f"ip address add {FLOATING_ADDRESS}/24 dev host0")
    lines = REDIS_TLS.format(port=26379) + f"sentinel announce-ip {{name}}\nsentinel client-reconfig-script orders {SCRIPT}\n"
    start_sentinels(lab, lab.first.dns_name, lines)


def allow_scripts(lab: Lab) -> None:
    """Gives the nodes the options that the dry run of the import prints."""
    printed = lab.first.type(MIGRATING.block("cfgserver import /etc/redis/sentinel.conf").splitlines()[0])
    options = set(re.findall(r'(?:deny-scripts-reconfig|run-scripts) = "\w+"', printed))
    expect(len(options) == 2, f"the import does not print the options for the script: {printed}")
    configure_nodes(lab, lambda _: "\n".join(options) + "\n")


def migrate_with_everything(lab: Lab) -> None:
    start_group_with_everything(lab)
    init = MIGRATING.line("cfgserver init")
    for machine in lab.machines:
        init = init.replace(machine.address, machine.dns_name)
    init += f"\nsed -i 's/^listen =/tls-listen =/' cfgserver-cluster/node.toml\necho '{NODE_TLS}' >>cfgserver-cluster/node.toml"
    with writing(Application(lab)) as by_name, writing(FloatingApplication(lab)) as floating:
        recipes.install_package(lab.machines)
        for machine in lab.machines:
            machine.type("install -m 640 -g cfgserver ca.crt node.crt node.key /etc/cfgserver/")
            machine.write("/etc/systemd/system/cfgserver.service.d/override.conf", INSTALLATION.block("[Service]"))
        recipes.install_cluster_files(lab, init)
        recipes.wait_for_nodes(lab)
        allow_scripts(lab)
        replace_sentinels(lab)
    for application in (by_name, floating):
        expect(not application.failures, f"a client has failed: {application.failures[:3]}")
        application.expect_no_loss()

    with writing(Application(lab)), writing(FloatingApplication(lab)):
        crash_primary(lab)
    holders = [machine for machine in lab.machines if FLOATING_ADDRESS in machine.type("ip address")]
    expect(holders == [primary(lab)], f"the floating address is on {[machine.name for machine in holders]}")
