"""The operating pages of the manual, one after the other on one cluster. Each page leaves its set-up in place for the later ones."""

import logging
import os
import random
import re
import textwrap
import time
from collections.abc import Callable
from dataclasses import dataclass

from . import recipes
from .application import Application, writing
from .certificates import issue_certificates
from .checks import expect, wait_until
from .group import ask_redis, ask_sentinel_port, crash_primary, primary, replicas, wait_until_healthy
from .hosts import Lab, Machine
from .page import Page
from .recipes import NODE_FILE, ROTATING, configure_nodes, restart_node

AUTHENTICATION = Page("security/authentication.md")
CONFIRMED_WRITES = Page("operations/confirmed-writes.md")
DISASTER_RECOVERY = Page("operations/backup.md")
FLEET_FILE = Page("reference/fleet-file.md")
MAINTENANCE = Page("operations/maintenance.md")
OUTSIDE = Page("start/outside.md")
TROUBLESHOOTING = Page("operations/troubleshooting.md")


@dataclass
class Operator:
    lab: Lab
    chance: random.Random

    def any_machine(self) -> Machine:
        return self.chance.choice(self.lab.machines)

    def others(self, machine: Machine) -> list[Machine]:
        return [other for other in self.lab.machines if other is not machine]


def node_id(asked: Machine, machine: Machine) -> str:
    ids: list[str] = re.findall(rf"^ *(\d+) +{re.escape(machine.address)}:", asked.type("cfgserver node list"), re.MULTILINE)
    expect(len(ids) == 1, f"the nodes at {machine.address} are {ids}")
    return ids[0]


def start_new_node(lab: Lab, asked: Machine, command: str, host: Machine) -> None:
    """Runs a command that waits for a new node, and types what it prints on that node's host."""
    asked.type(f"rm -f new-node.*; ({command} >new-node.out 2>&1 && touch new-node.done) </dev/null >/dev/null 2>&1 &")
    asked.wait_for("cat new-node.out", "Waiting")
    printed = [paragraph for paragraph in asked.type("cat new-node.out").split("\n\n") if paragraph.startswith("    ")]
    expect(printed, f"`{command}` prints no commands")
    host.type(textwrap.dedent("\n".join(printed)))
    wait_until(f"`{command}` succeeds", lambda: asked.attempt("test -e new-node.done").code == 0)
    wait_until("the new node answers clients", lambda: ask_sentinel_port(lab, host, "PING") == "PONG")


def page_reboot_a_host(operator: Operator) -> None:
    lab = operator.lab
    host = primary(lab)
    asked = operator.others(host)[0]
    drain = MAINTENANCE.line('cfgserver drain 10.0.0.1 --for 1h --until-undrain --reason "kernel')
    asked.type(drain.replace("10.0.0.1", host.address) + " --yes")
    # The upgrade of a package restarts Redis before the reboot.
    host.type("systemctl restart redis-server")
    wait_until("the instance is in sync", lambda: "master_link_status:up" in ask_redis(lab, host, "INFO replication"))
    time.sleep(10)
    expect(primary(lab) is not host, "the primary has returned before the reboot")
    host.reboot()
    asked.type(MAINTENANCE.line("cfgserver undrain").replace("10.0.0.1", host.address))
    expect(primary(lab) is host, "the primary has not returned after the drain")


def page_rolling_reboot(operator: Operator) -> None:
    recipes.reboot_by_playbook(operator.lab)


def page_migrate_a_group(operator: Operator) -> None:
    lab = operator.lab
    instance = f"{operator.chance.choice(replicas(lab)).address}:6379"
    lab.first.type(MAINTENANCE.line("cfgserver replica remove").replace("10.0.0.3:6379", instance) + " --yes")
    lab.first.type(MAINTENANCE.line("cfgserver replica add").replace("10.0.0.4:6379", instance) + " --discard-data")


def page_replace_a_node(operator: Operator) -> None:
    host = operator.any_machine()
    asked = operator.others(host)[0]
    old_id = node_id(asked, host)
    host.type("systemctl stop cfgserver; rm -r /var/lib/cfgserver/*")
    start_new_node(operator.lab, asked, TROUBLESHOOTING.span("cfgserver node replace 2").replace("2", old_id) + " --yes", host)


def add_nodes_after_disaster(operator: Operator, survivor: Machine) -> None:
    survivor.type(DISASTER_RECOVERY.line("systemctl start cfgserver"))
    for machine in operator.others(survivor):
        start_new_node(operator.lab, survivor, f"cfgserver node add {machine.address}", machine)
    survivor.type(DISASTER_RECOVERY.span("cfgserver maintenance resume"))


def page_restore_a_backup(operator: Operator) -> None:
    lab = operator.lab
    host = operator.any_machine()
    host.type(f"cp {recipes.back_up(host)} cluster.backup")
    for machine in lab.machines:
        machine.type("systemctl stop cfgserver")
        machine.type(DISASTER_RECOVERY.line("find /var/lib/cfgserver "))
    host.type(DISASTER_RECOVERY.line("cfgserver restore"))
    add_nodes_after_disaster(operator, host)


def page_recover_a_majority(operator: Operator) -> None:
    survivor = operator.any_machine()
    for machine in operator.others(survivor):
        machine.type("systemctl stop cfgserver; rm -r /var/lib/cfgserver/*")
    survivor.type("systemctl stop cfgserver")
    survivor.type(DISASTER_RECOVERY.line("cfgserver recover"), "y\n")
    add_nodes_after_disaster(operator, survivor)


def page_plain_hosts(operator: Operator) -> None:
    recipes.move_under_run(operator.lab)


def page_rotate_the_redis_password(operator: Operator) -> None:
    lab = operator.lab
    old = lab.redis_password
    lab.first.write("new.password", "battery-staple\n", mode="600")
    lab.first.type(ROTATING.line("cfgserver password set orders --file"))
    lab.redis_password = "battery-staple"
    drop = ROTATING.line("cfgserver password drop-old")
    wait_until("the application has moved", lambda: lab.first.attempt(f"{drop} --dry-run").code == 0)
    lab.first.type(drop)
    lab.first.write("app.password", "of-the-app\n", mode="600")
    lab.first.type(ROTATING.line("cfgserver password set orders --user"))
    for machine in lab.machines:
        expect("WRONGPASS" in ask_redis(lab, machine, f"AUTH {old}"), f"{machine.name} accepts the old password")
        expect(ask_redis(lab, machine, "AUTH app of-the-app") == "OK", f"{machine.name} lacks the declared user")


def page_rotate_the_cluster_secret(operator: Operator) -> None:
    lab = operator.lab
    create = ROTATING.line("head -c 32")
    lab.first.type(create)
    secret = lab.first.type(f"cat {create.split()[-1]}")
    for machine in operator.others(lab.first):
        machine.type(create.split("|")[-1], secret)
    configure_nodes(lab, lambda _: ROTATING.block("cluster-secret-file"))
    for machine in lab.machines:
        machine.type(f"sed -i '/^previous-cluster-secret-file/d' {NODE_FILE}")
        restart_node(machine)


def page_authentication(operator: Operator) -> None:
    lab = operator.lab
    lab.first.type(AUTHENTICATION.line("cfgserver user add ops"))
    password = lab.first.type(AUTHENTICATION.line("cfgserver user add shop")).split()[-1]
    lab.node_login = ("shop", password)
    lab.first.type(AUTHENTICATION.span("cfgserver user disable default") + " --yes")


def page_tls(operator: Operator) -> None:
    lab = operator.lab
    certificate, peers, client_file, _, require = recipes.TLS_STEPS
    issue_certificates(lab, lambda machine: f"DNS:{machine.dns_name},IP:{machine.address}")
    for machine in lab.machines:
        machine.type(certificate)
    lab.tls_ports.add(26379)
    for machine in lab.machines:
        machine.type(peers)
    lab.workstation.type("cp ca.crt client.crt client.key ~/.config/cfgserver/\n" + client_file)
    if lab.first.attempt(f"test -e {recipes.DROP_IN}").code == 0:
        for machine in lab.machines:
            wait_until_healthy(lab)
            recipes.install_drop_in(lab, machine)
    for machine in lab.machines:
        machine.type(require)


def page_outside(operator: Operator) -> None:
    lab = operator.lab
    lines = OUTSIDE.block("outside-listen")
    configure_nodes(lab, lambda machine: lines.replace("10.0.0.1", machine.address).replace("26001", f"2600{machine.number}"))
    addresses = ",".join(f"{machine.address}:6379=db.example.com:700{machine.number}" for machine in lab.machines)
    lab.first.type(f"cfgserver group set orders outside-addresses={addresses}")


def page_confirmed_writes(operator: Operator) -> None:
    host = operator.any_machine()
    host.type(CONFIRMED_WRITES.line("cfgserver group set orders confirming-replicas=1"))
    host.wait_for(CONFIRMED_WRITES.span("cfgserver status orders"), "confirming-replicas 1 is in force")


def page_fleet_file(operator: Operator) -> None:
    lab = operator.lab
    host = operator.any_machine()
    host.type(FLEET_FILE.line("cfgserver export"))
    host.type("cat >>fleet.toml", '[defaults.redis]\nmaxmemory = "256mb"\n')
    host.type(FLEET_FILE.line("cfgserver apply") + " --yes")
    host.type(FLEET_FILE.line("cfgserver plan"))
    expect("256mb" in host.type(FLEET_FILE.line("cfgserver redis-config")), "the setting is not rolled out")
    for machine in lab.machines:
        expect(str(256 << 20) in ask_redis(lab, machine, "CONFIG GET maxmemory"), f"{machine.name} lacks the setting")


PAGES: dict[str, Callable[[Operator], None]] = {name.removeprefix("page_"): page for name, page in globals().items() if name.startswith("page_")}


def restart_every_service(lab: Lab) -> None:
    for machine in lab.machines:
        restart_node(machine)
    for machine in lab.machines:
        wait_until_healthy(lab)
        machine.type("systemctl restart redis-server")
    wait_until_healthy(lab)


def type_all(lab: Lab) -> None:
    """After each page the status is OK, a crash fails over, and every service survives a restart. Only the crash may lose writes."""
    seed = int(os.environ.get("CFGSERVER_TEST_SEED", "1"))
    operator = Operator(lab, random.Random(seed))
    recipes.install_client_file(lab)
    for name in operator.chance.sample(sorted(PAGES), len(PAGES)):
        logging.info("page %s", name)
        print(f"       seed {seed}: {name.replace('_', ' ')}")
        with writing(Application(lab)) as application:
            PAGES[name](operator)
            wait_until_healthy(lab)
        application.expect_no_loss()
        with writing(Application(lab)):
            crash_primary(lab)
        with writing(Application(lab)) as application:
            restart_every_service(lab)
        application.expect_no_loss()
