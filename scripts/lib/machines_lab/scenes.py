"""The scenes. Each starts with three machines that have just booted, and have Debian's Redis but no cfgserver."""

import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

from . import migration, operating_pages, recipes
from .checks import expect, wait_until
from .group import REDIS_CLI, ask_redis, expect_recovery, is_stored, primary, store, wait_until_healthy
from .hosts import Lab, Machine, boot, cut_power
from .page import PASSWORD, Page
from .recipes import CHECKLIST, PLAIN_HOSTS, PREPARE_REDIS, ROTATING, UPGRADING
from .writer import no_write_lost

# How long after network-online.target a late address comes. Longer than the window of systemd's start limit.
ADDRESS_DELAY_SECONDS = 15
TIMER = "cfgserver-backup.timer"


def start_group(lab: Lab) -> None:
    recipes.start_nodes(lab)
    recipes.prepare_redis(lab)


def expect_no_failover(lab: Lab) -> None:
    history = lab.first.type("cfgserver history orders --full")
    expect("(coordinated)" in history and "(automatic)" not in history, f"wanted only switchovers: {history}")


def expect_restorable(machine: Machine, backup: str) -> None:
    expect(machine.type(f"stat --format %a {backup}") == "600", "the backup is not private")
    output = machine.type(f'cfgserver restore {backup} --data-dir "$(mktemp -d)"')
    expect("1 group" in output, f"the backup lacks the group: {output}")


def expect_no_restart(machine: Machine, unit: str) -> None:
    expect(machine.unit_property(unit, "NRestarts") == "0", f"systemd has restarted {unit} on {machine.name}")


def cut_power_and_delay_addresses(lab: Lab) -> None:
    # The boot goes on without a network after one second instead of two minutes.
    impatient = "[Service]\nTimeoutStartSec=1\n"
    for machine in lab.machines:
        machine.write("/etc/systemd/system/systemd-networkd-wait-online.service.d/lab.conf", impatient)
    cut_power(lab.machines)
    for machine in lab.machines:
        machine.power_on()
    for machine in lab.machines:
        machine.wait_for_unit("network-online.target", "active")
    time.sleep(ADDRESS_DELAY_SECONDS)
    for machine in lab.machines:
        expect(machine.address not in machine.type("cat /proc/net/fib_trie"), f"the address of {machine.name} is not late")
        machine.plug_in()


def scene_checklist(lab: Lab) -> None:
    """The production checklist for instances that already replicate, with its backup; then the package is purged."""
    recipes.configure_redis(lab)
    for machine in lab.machines[1:]:
        ask_redis(lab, machine, f"REPLICAOF {lab.first.address} 6379")
    recipes.install_package(lab.machines)
    for unit in ("cfgserver", TIMER):
        expect(lab.first.unit_property(unit, "UnitFileState") == "disabled", f"the package enables {unit}")
        expect(lab.first.unit_property(unit, "ActiveState") == "inactive", f"the package starts {unit}")
    recipes.install_cluster_files(lab)
    recipes.wait_for_nodes(lab)
    lab.first.type(CHECKLIST.line("cfgserver group add"))
    wait_until_healthy(lab)
    recipes.switch_over(lab)
    recipes.install_client_file(lab)
    lab.workstation.type(CHECKLIST.line("cfgserver status"))
    for machine in lab.machines:
        backup = recipes.back_up(machine)
        expect_restorable(machine, backup)
        expect(machine.unit_property(TIMER, "NextElapseUSecRealtime"), "no backup is scheduled")

    lab.first.type("apt purge --yes cfgserver")
    for unit in ("cfgserver", TIMER):
        expect(lab.first.unit_property(unit, "ActiveState") == "inactive", f"the purge has not stopped {unit}")
    expect(not lab.first.type("find /etc/systemd /var/lib/systemd -name '*cfgserver*'"), "the purge leaves units enabled")
    expect(lab.first.type("ls /etc/cfgserver") == "cluster.secret", "the purge must leave the secret, and no other configuration")
    lab.first.type(f"test -s {backup}; test -s /var/lib/cfgserver/CFGSERVER")


def scene_failed_backup(lab: Lab) -> None:
    """A backup that fails keeps the previous file, and is repeated when the node is back."""
    recipes.start_nodes(lab)
    host = lab.first
    checksum = f"sha256sum {recipes.back_up(host)}"
    previous = host.type(checksum)
    host.type("systemctl stop cfgserver; systemctl start --no-block cfgserver-backup")
    wait_until("the backup has failed", lambda: host.unit_property("cfgserver-backup", "SubState") == "auto-restart")
    expect(host.type(checksum) == previous, "the failed backup has changed the file")
    host.type("systemctl start cfgserver")
    wait_until("the backup is repeated", lambda: host.type(checksum) != previous)


def scene_daily_snapshot(lab: Lab) -> None:
    """The backup timer's service also takes a snapshot of the keys, and deletes older ones. The page restores the group from it."""
    page = Page("operations/backup.md")
    host = lab.first
    list_files = "ls /var/lib/cfgserver-backup/snapshots/orders-*/orders.rdb"
    start_group(lab)
    store(lab, "yesterday")
    recipes.back_up(host)
    host.type(page.block("echo 'SNAPSHOT_OPTIONS").replace("--keep 7", "--keep 1"))
    first = host.type(list_files)
    store(lab, "today")
    host.type("systemctl restart cfgserver-backup")
    wait_until("a second snapshot has replaced the first", lambda: first not in host.attempt(list_files).output)
    second = host.type(list_files)
    expect(host.type(f"stat --format %a {second}") == "600", "the snapshot is not private")

    store(lab, "mistake")
    target = primary(lab)
    shutil.copy(host.disk / second.lstrip("/"), target.disk / "root")
    _, *restore, show_link, resume = page.steps("Redis data")
    target.type(page.line("cfgserver group pause orders"))
    target.type("".join(restore))
    for machine in lab.machines:
        if machine is not target:
            machine.wait_for(show_link, "master_link_status:up")
    expect(is_stored(lab, "today"), "an instance lacks the snapshot's value")
    target.type(resume)
    store(lab, "tomorrow")


def scene_haproxy(lab: Lab) -> None:
    """Prepare Redis, and HAProxy's health checks on that redis.conf."""
    start_group(lab)
    lab.first.type(PREPARE_REDIS.line("cfgserver status"))
    with lab.workstation.haproxy(recipes.health_checks()), no_write_lost():
        recipes.switch_over(lab, PLAIN_HOSTS)
        lab.workstation.wait_for(PLAIN_HOSTS.line("redis-cli -a"), f"ip={lab.first.address},port=6379,state=online")


def scene_rolling_reboot(lab: Lab) -> None:
    """The tasks of the Ansible playbook reboot every host, without a failover or a lost write."""
    start_group(lab)
    recipes.install_client_file(lab)
    with lab.workstation.haproxy(recipes.health_checks()), no_write_lost():
        recipes.reboot_by_playbook(lab)
    wait_until_healthy(lab)
    expect_no_failover(lab)


def scene_power_cut(lab: Lab) -> None:
    """All hosts lose power. One returns before its peers, with a backup overdue."""
    start_group(lab)
    recipes.switch_over(lab)
    store(lab, "kept")
    backup = recipes.back_up(lab.first)
    lab.first.type(f"rm {backup}; touch --date '2 days ago' /var/lib/systemd/timers/stamp-{TIMER}")
    cut_power(lab.machines)
    lab.first.power_on()
    lab.first.plug_in()
    lab.first.wait_for("redis-cli -p 26379 PING", "PONG")
    boot(lab.machines[1:])
    expect_recovery(lab, "kept")
    wait_until("the timer has caught up", lambda: lab.first.attempt(f"test -e {backup}").code == 0)
    expect_restorable(lab.first, backup)


def scene_late_address(lab: Lab) -> None:
    """After a power cut, the nodes, an agent and a keeper start before their hosts have addresses."""
    start_group(lab)
    store(lab, "kept")
    host = lab.first
    changes = "/var/lib/cfgserver-agent/changes"
    agent = f'nodes = ["10.0.0.2:26379"]\nstate-dir = "/var/lib/cfgserver-agent"\n[hook]\ncommand = ["tee", "{changes}"]\ngroups = ["orders"]\n'
    host.write("/etc/cfgserver/agent.toml", agent)
    host.type(f"sed -i s/127.0.0.1/{host.address}/g /etc/default/cfgserver-keeper; systemctl enable cfgserver-agent cfgserver-keeper")
    cut_power_and_delay_addresses(lab)
    host.wait_for(f"cat {changes}", "orders")
    host.wait_for(f"redis-cli -h {host.address} -p 6390 PING", "PONG")
    expect_recovery(lab, "kept")


def scene_plain_hosts(lab: Lab) -> None:
    """Under `cfgserver run`, Redis keeps Debian's sandbox and socket, and a stop or a reboot is a switchover. Then the way back."""
    socket = "/run/redis/redis-server.sock"
    exposure = "systemd-analyze security redis-server | grep 'Overall exposure level'"
    recipes.start_nodes(lab)
    recipes.prepare_redis(lab, f"unixsocket {socket}\n")
    debians_exposure = lab.first.type(exposure)
    recipes.move_under_run(lab)
    expect(lab.first.type(exposure) == debians_exposure, "the drop-in changes the sandbox")
    expect(lab.first.type(f"{REDIS_CLI} -s {socket} PING") == "PONG", "Redis does not answer on its Unix socket")

    with lab.workstation.haproxy(PLAIN_HOSTS.block("listen orders")), no_write_lost() as writer:
        expect(lab.workstation.type(PLAIN_HOSTS.block("redis-cli")).endswith("\n1"), "the page's write has failed")
        stopped = primary(lab)
        stopped.type(PLAIN_HOSTS.block("systemctl stop"))
        writer.wait_for_writes()
        stopped.type("systemctl start redis-server")
        wait_until_healthy(lab)
        rebooted = primary(lab)
        rebooted.reboot()
        wait_until_healthy(lab)
    history = lab.first.type(PLAIN_HOSTS.line("cfgserver history"))
    for machine in (stopped, rebooted):
        expect(re.search(rf"\(coordinated\).*\(run@{machine.address}:6379\)", history), f"{machine.name} has not handed over: {history}")
    expect_no_failover(lab)
    shutdown = re.findall("Stopped redis-server|Stopping cfgserver", rebooted.journal("--identifier=systemd"))
    expect(shutdown[-2:] == ["Stopped redis-server", "Stopping cfgserver"], f"the node has not outlasted Redis: {shutdown}")

    replica = next(machine for machine in lab.machines if machine is not primary(lab))
    replica.type(f"sed -i 's/run.password/rum.password/' {PLAIN_HOSTS.span('/etc/systemd/')}; systemctl daemon-reload")
    replica.type("systemctl restart redis-server || true")
    replica.wait_for("systemctl show --property=ActiveState redis-server", "failed")
    expect("rum.password" in replica.journal("--unit=redis-server"), "the journal does not name the mistyped file")
    replica.type(f"sed -i 's/rum.password/run.password/' {PLAIN_HOSTS.span('/etc/systemd/')}; systemctl daemon-reload")
    replica.type("systemctl reset-failed redis-server; systemctl start redis-server")
    wait_until_healthy(lab)

    store(lab, "kept")
    for machine in lab.machines:
        machine.type(f"rm {PLAIN_HOSTS.span('/etc/systemd/')}; systemctl daemon-reload; systemctl restart redis-server")
        wait_until_healthy(lab)
    expect_recovery(lab, "kept")


def scene_rotation(lab: Lab) -> None:
    """Under `cfgserver run`, two commands change the password, with a crash between them. No other Redis restarts."""

    def processes() -> list[str]:
        return [machine.type("pidof redis-server") for machine in lab.machines]

    def set_password(password: str) -> None:
        lab.first.write("new.password", password + "\n", mode="600")
        lab.first.type(ROTATING.line("cfgserver password set orders --file"))

    start_group(lab)
    recipes.move_under_run(lab)
    before = processes()
    with lab.workstation.haproxy(PLAIN_HOSTS.block("listen orders")), no_write_lost():
        set_password("battery-staple")
    expect(processes() == before, "the new password has restarted Redis")
    store(lab, "kept")
    primary(lab).type("kill -KILL $(pidof redis-server)")
    expect_recovery(lab, "kept")

    before = processes()
    lab.first.type(ROTATING.line("cfgserver password drop-old"))
    for machine in lab.machines:
        expect("WRONGPASS" in ask_redis(lab, machine, f"AUTH {PASSWORD}"), f"{machine.name} accepts the old password")
    expect(processes() == before, "dropping the old password has restarted Redis")
    old = primary(lab)
    old.type("systemctl restart redis-server")
    wait_until("the group is healthy", lambda: lab.first.attempt("cfgserver status orders").output.count("up, could take over") == 2)

    # The other checks know only the first password.
    set_password(PASSWORD)
    lab.first.type(ROTATING.line("cfgserver password drop-old") + " --force")
    expect_recovery(lab, "after-kept")


def scene_power_cut_under_run(lab: Lab) -> None:
    """All hosts lose power with Redis under `cfgserver run`, the second time with late addresses."""
    start_group(lab)
    recipes.move_under_run(lab)
    store(lab, "first")
    cut_power(lab.machines)
    boot(lab.machines)
    expect_recovery(lab, "first")

    # As on a host without a node, nothing delays the start of `run` here.
    lab.first.type(f"sed -i 's/ cfgserver.service//' {PLAIN_HOSTS.span('/etc/systemd/')}")
    store(lab, "second")
    cut_power_and_delay_addresses(lab)
    expect_recovery(lab, "second")
    expect_no_restart(lab.first, "redis-server")


def scene_upgrade(lab: Lab) -> None:
    """The package of the previous release is upgraded on all hosts, and the nodes are restarted one by one."""
    recipes.start_nodes(lab, "previous")
    recipes.prepare_redis(lab)
    identity = "systemctl show --property=MainPID cfgserver; sha256sum /etc/cfgserver/node.toml"
    version = lab.workstation.type("cfgserver --version").split()[1]
    with lab.workstation.haproxy(recipes.health_checks()), no_write_lost():
        for machine in lab.machines:
            before = machine.type(identity)
            recipes.install_package([machine])
            expect(machine.type(identity) == before, "the upgrade has restarted the node, or changed its options")
            expect(machine.unit_property(TIMER, "UnitFileState") == "disabled", "the upgrade enables the backup timer")
        expect(version not in lab.first.type("cfgserver node list"), f"the previous package already has {version}")
        for machine in lab.machines:
            machine.type(UPGRADING.span("systemctl restart"))
            machine.wait_for("redis-cli -p 26379 INFO raft", "raft_ready:1")
        wait_until(f"all nodes run {version}", lambda: lab.first.attempt("cfgserver node list").output.count(version) == 3)
        wait_until_healthy(lab)
        recipes.switch_over(lab)
    expect_no_failover(lab)
    expect_restorable(lab.first, recipes.back_up(lab.first))


def logged(machine: Machine, priority: str) -> list[str]:
    """Returns the node's lines that have exactly this priority."""
    return machine.journal("--identifier=cfgserver", "--output=cat", f"--priority={priority}..{priority}").splitlines()


def scene_journal(lab: Lab) -> None:
    """The primary's host dies. The journal has priorities and one timestamp, and the failover is one warning on each node."""
    start_group(lab)
    survivors = lab.machines[1:]
    cut_power([lab.first])
    wait_until("the lost node is a warning", lambda: any("node is down" in line for machine in survivors for line in logged(machine, "warning")))
    for machine in survivors:
        machine.wait_for("cfgserver history orders", "(automatic)")
        machine.wait_for("cfgserver status orders", "could take over")
        machine.wait_for("journalctl --unit=cfgserver --priority=warning", "automatic failover")
        failovers = [line for line in logged(machine, "warning") if "failover" in line]
        expect(len(failovers) == 1, f"the failover is not one warning: {failovers}")
        for fact in (lab.first.address, primary(lab, machine).address, "unavailable for", "lost"):
            expect(fact in failovers[0], f"the warning lacks {fact!r}: {failovers[0]}")
        expect(logged(machine, "info"), "no line has the priority info")
        for line in logged(machine, "info") + logged(machine, "warning"):
            expect(not re.match(r"\S*\d\d:\d\d:\d\d", line), f"a line has a timestamp of its own: {line}")


def scene_started_too_early(lab: Lab) -> None:
    """A node that ran once before it got the files of `init` names that cause, and how to start over."""
    recipes.install_package(lab.machines)
    lab.first.type("systemctl start cfgserver")
    recipes.install_cluster_files(lab)
    # The checklist does not restart a running node, which has to notice the new file.
    lab.first.wait_for("cfgserver status", "cluster of one")
    lab.first.type("systemctl restart cfgserver")
    lab.first.wait_for("cfgserver status", "cluster of one")
    status = lab.first.attempt("cfgserver status")
    expect(status.code != 0, f"a cluster of one is OK: {status.output}")
    expect("peers" in status.output and "/var/lib/cfgserver" in status.output, f"the cause or the remedy is missing: {status.output}")
    lab.first.type("systemctl stop cfgserver; rm -r /var/lib/cfgserver")
    for machine in lab.machines:
        machine.type("systemctl restart --no-block cfgserver")
    recipes.wait_for_nodes(lab)


def expect_ended_for_good(machine: Machine, cause: str) -> None:
    machine.wait_for_unit("cfgserver", "failed")
    expect_no_restart(machine, "cfgserver")
    machine.wait_for("journalctl --boot --identifier=cfgserver --priority=err", cause)


def scene_fatal_errors(lab: Lab) -> None:
    """A removed node stays down, also after a reboot, and so does one with a mistyped option. The cause is an error in the journal."""
    recipes.start_nodes(lab)
    removed = lab.machines[2]
    lab.first.type(f"cfgserver node remove {removed.number} --yes")
    expect_ended_for_good(removed, "removed")
    removed.reboot()
    expect_ended_for_good(removed, "removed")

    lab.first.type("echo 'log-levle = \"debug\"' >>/etc/cfgserver/node.toml")
    expect(lab.first.attempt("systemctl restart cfgserver").code != 0, "a node starts with a mistyped option")
    expect_ended_for_good(lab.first, "log-levle")


def scene_local_accounts(lab: Lab) -> None:
    """Root and the node's user need no password, also once clients do. Another account can change nothing, and read no secret."""
    start_group(lab)
    host = lab.first
    backup = recipes.back_up(host)
    host.type("useradd --create-home guest")

    def expect_refused(command: str, reason: str) -> None:
        result = host.attempt(f"runuser --login guest --command '{command}'")
        expect(result.code == 1 and reason in result.output, f"`{command}` of another account: {result}")
        expect(PASSWORD not in result.output, f"`{command}` shows the password of Redis")

    def check_accounts() -> None:
        host.type("cfgserver group pause orders; cfgserver group resume orders; systemctl start cfgserver-backup")
        for command in ("cfgserver group pause orders", "cfgserver backup --output own.backup"):
            expect_refused(command, "password")
        host.type("test ! -e ~guest/own.backup")

    for path in (backup, "/etc/cfgserver/cluster.secret", "/var/lib/cfgserver/CFGSERVER.local-key"):
        expect_refused(f"cat {path}", "Permission denied")
    check_accounts()
    host.type("cfgserver user disable default --yes")
    host.wait_for("redis-cli -p 26379 SENTINEL MASTERS", "NOAUTH")
    check_accounts()


def scene_template(lab: Lab) -> None:
    """With `config-rewrite no`, a tool restores redis.conf and restarts every instance: one by one, then all at once."""
    recipes.start_nodes(lab)
    recipes.configure_redis(lab)
    add_group, *add_replicas = PREPARE_REDIS.block("cfgserver group add").splitlines()
    for command in (add_group, PREPARE_REDIS.span("cfgserver group set"), *add_replicas):
        lab.first.type(command)
    wait_until_healthy(lab)

    def expect_templates() -> None:
        for machine in lab.machines:
            machine.type("diff redis.conf /etc/redis/redis.conf")

    expect_templates()
    store(lab, "one-by-one")
    for machine in lab.machines:
        recipes.install_redis_conf(machine)
        wait_until_healthy(lab)
    expect_recovery(lab, "one-by-one")
    recipes.switch_over(lab)
    expect_templates()

    store(lab, "all-at-once")
    with ThreadPoolExecutor() as pool:
        list(pool.map(recipes.install_redis_conf, lab.machines))
    expect_recovery(lab, "all-at-once")
    expect_templates()


def scene_migration(lab: Lab) -> None:
    """Three Sentinels with TLS, host names and a floating address are replaced. No client fails, and no port is edited."""
    migration.migrate_with_everything(lab)


def scene_pages(lab: Lab) -> None:
    """The checklist, and then every operating page on that cluster, in the order of a seed."""
    start_group(lab)
    operating_pages.type_all(lab)


def scene_pages_after_migration(lab: Lab) -> None:
    """The same pages, on a cluster that has replaced three Sentinels."""
    migration.migrate_plain(lab)
    operating_pages.type_all(lab)
