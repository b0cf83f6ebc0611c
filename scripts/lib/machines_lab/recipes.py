"""The steps of the manual that several scenes share. Commands and files come from the pages; what those say in words is done here."""

import re
from collections.abc import Callable

from .checks import expect
from .group import primary, replicas, wait_until_healthy
from .hosts import Lab, Machine
from .page import PASSWORD, Page

ANSIBLE = Page("operations/ansible.md")
CHECKLIST = Page("start/production-checklist.md")
INSTALLATION = Page("start/installation.md")
PLAIN_HOSTS = Page("operations/plain-hosts.md")
PREPARE_REDIS = Page("start/prepare-redis.md")
ROTATING = Page("security/tls.md")
UPGRADING = Page("operations/membership.md")

NODE_FILE = "/etc/cfgserver/node.toml"
DROP_IN = PLAIN_HOSTS.span("/etc/systemd/")
TLS_STEPS = Page("security/tls.md").steps("Enable TLS without downtime")


def install_package(machines: list[Machine], release: str = "current") -> None:
    for machine in machines:
        machine.type(f"cd /srv/packages/{release}\n" + INSTALLATION.line("apt install"))


def install_cluster_files(lab: Lab, init: str = CHECKLIST.block("cfgserver init")) -> None:
    lab.first.type(init)
    for machine in lab.machines:
        for name in ("node.toml", "cluster.secret"):
            lab.first.copy_secret(f"cfgserver-cluster/{name}", machine, name)
        machine.type(CHECKLIST.block("install -m 640"))


def wait_for_nodes(lab: Lab) -> None:
    for machine in lab.machines:
        machine.wait_for("cfgserver status", "3 of 3 nodes")


def restart_node(machine: Machine) -> None:
    machine.type(UPGRADING.span("systemctl restart"))
    machine.wait_for("cfgserver call INFO raft", "raft_ready:1")


def configure_nodes(lab: Lab, lines: Callable[[Machine], str]) -> None:
    """Sets options in the node.toml of each host, and restarts the nodes one by one."""
    for machine in lab.machines:
        text = lines(machine)
        for name in re.findall(r"^([\w-]+) =", text, re.MULTILINE):
            machine.type(f"sed -i '/^{name} =/d' {NODE_FILE}")
        machine.type(f"cat >>{NODE_FILE}", text)
        restart_node(machine)


def start_nodes(lab: Lab, release: str = "current") -> None:
    install_package(lab.machines, release)
    install_cluster_files(lab)
    wait_for_nodes(lab)


def install_client_file(lab: Lab) -> None:
    for path in ("cfgserver-cluster/client.toml", "cfgserver-cluster/admin.password"):
        lab.first.copy_secret(path, lab.workstation, path)
    lab.workstation.type(CHECKLIST.block("install -D"))


def back_up(machine: Machine) -> str:
    """Enables the timer and takes a backup. Returns its path."""
    machine.type(CHECKLIST.block("systemctl enable --now cfgserver-backup"))
    return CHECKLIST.span("/var/lib/cfgserver-backup/")


def install_redis_conf(machine: Machine) -> None:
    """Installs the redis.conf of the home directory, and restarts Redis."""
    machine.type(PREPARE_REDIS.block("install "))


def configure_redis(lab: Lab, more_lines: str = "") -> None:
    for machine in lab.machines:
        machine.write("redis.conf", PREPARE_REDIS.block("bind ") + more_lines)
        install_redis_conf(machine)
    lab.first.write("redis.password", PASSWORD + "\n", mode="600")


def prepare_redis(lab: Lab, more_lines: str = "") -> None:
    configure_redis(lab, more_lines)
    output = lab.first.type(PREPARE_REDIS.block("cfgserver group add"))
    expect("warning" not in output.lower(), f"the manual's redis.conf causes a warning: {output}")
    wait_until_healthy(lab)


def switch_over(lab: Lab, page: Page = CHECKLIST) -> None:
    old = primary(lab)
    lab.first.type(page.line("cfgserver switchover"))
    wait_until_healthy(lab)
    expect(primary(lab) is not old, "the switchover has not moved the primary")
    for machine in lab.machines:
        readable = machine.attempt(f"runuser -u nobody -- grep -rls {lab.redis_password} /etc/redis").output.strip()
        expect(not readable, f"after the rewrite, every account on {machine.name} can read the password in {readable}")


def install_drop_in(lab: Lab, machine: Machine) -> None:
    """Restarts Redis under `cfgserver run`, which uses TLS if the other clients of the nodes do."""
    options = f"--name {machine.address}"
    if 26379 in lab.tls_ports:
        machine.type("install -m 640 -g redis ca.crt client.crt client.key /etc/redis/")
        options += " " + TLS_STEPS[3].strip()
    machine.type(PLAIN_HOSTS.line("mkdir"))
    machine.type(f"cat >{DROP_IN}", PLAIN_HOSTS.block("[Unit]").replace("--name 10.0.0.1", options))
    lab.first.copy_secret("run.password", machine, "run.password")
    machine.type(PLAIN_HOSTS.block("install "))


def move_under_run(lab: Lab) -> None:
    lab.first.type(PLAIN_HOSTS.block("cfgserver user add"))
    old = primary(lab)
    for machine in [*replicas(lab), old]:
        if machine is old:
            lab.first.type(PLAIN_HOSTS.span("cfgserver switchover"))
        install_drop_in(lab, machine)
        wait_until_healthy(lab)


def reboot_by_playbook(lab: Lab) -> None:
    tasks = ANSIBLE.tasks("Rolling reboot")
    expect({module for module, _ in tasks} == {"command", "reboot"}, f"the playbook has other tasks: {tasks}")
    for machine in lab.machines:
        for module, argument in tasks:
            if module == "reboot":
                machine.reboot()
            else:
                lab.workstation.type(argument.replace("{{ address }}", machine.address).replace("{{ change }}", "new kernel"))


def health_checks() -> str:
    """Returns the haproxy.cfg that finds the primary, with its backends repeated for each instance."""
    config = PLAIN_HOSTS.block("defaults")
    backends = config[config.index("\nbackend ") :]
    for letter, number in (("b", 2), ("c", 3)):
        renamed = backends.replace("-a\n", f"-{letter}\n")
        config += renamed.replace("server a 10.0.0.1", f"server {letter} 10.0.0.{number}").replace(r"\.1[", rf"\.{number}[")
    return config
