"""The scenes, most of them steps of docs/start/kubernetes.md. `scripts/lib/chart --list` prints the first line of each description."""

import json
import ssl
import time
from pathlib import Path

import redis

from clients import Login, Writer
from cluster import DOMAIN, HOST, Failure, expect, run, wait_for
from release import (
    DOWN_AFTER_S,
    FOLDER,
    METRICS,
    PAUSE_S,
    REDIS_IMAGE,
    Release,
    check_exporter,
    check_jobs,
    dead,
    get,
    kill,
    packaged_chart,
    partitioned,
    processes_of,
    report,
)

NEW_KEY = ["openssl", "req", "-x509", "-days", "365", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


def apply_secret(name: str, *sources: str) -> None:
    run("kubectl", "apply", "--filename=-", stdin=run("kubectl", "create", "secret", "generic", name, *sources, "--dry-run=client", "--output=json"))


def processes() -> dict[str, list[str]]:
    """Returns the containers of the StatefulSets' pods. A restart changes their ids."""
    pods = get("pods", "--selector=statefulset.kubernetes.io/pod-name")["items"]
    return {pod["metadata"]["name"]: [status["containerID"] for status in pod["status"]["containerStatuses"]] for pod in pods}


def expect_refusal(release: Release, hint: str, *options: str) -> None:
    try:
        release.upgrade(*options)
    except Failure as failure:
        if hint in str(failure):
            return
        raise
    raise Failure(f"the upgrade with {options} was not refused")


def exercise(name: str, server: str) -> None:
    groups = [{"name": "main"}, {"name": "scratch", "persistence": False}]
    release = Release.with_writers(name, {"redis": {"command": server}, "groups": groups})
    expect("the argument that the entrypoint appends", release.setting("slowlog-max-len"), "77")
    with release.step("rolling update of Redis", PAUSE_S):
        release.upgrade("--set-string=redis.config=appendonly yes\nhz 11")
    with release.step("rolling update of the nodes", PAUSE_S):
        run("kubectl", "rollout", "restart", "statefulset", f"{name}-nodes")
    with release.step("scale to 5", PAUSE_S):
        release.scale(5)
    with release.step("scale to 2, with the primary on a pod that goes", PAUSE_S):
        release.cfgserver("switchover", "main", "--to", f"{release.host('main', 4)}:6379")
        release.scale(2)
        # The status is judged only when the nodes have missed the removed pods.
        run("kubectl", "wait", "--for=delete", "pod", f"{name}-main-4", "--timeout=2m")
        time.sleep(DOWN_AFTER_S + 2)
    with release.step("scale to 0 and back"):
        release.scale(0)
        run("kubectl", "wait", "--for=delete", "pods", "--selector=app.kubernetes.io/component=main", "--timeout=2m")
        release.scale(3)
    for group, kind in [("main", "with"), ("scratch", "without")]:
        with release.step(f"the primary is killed, {kind} a volume", DOWN_AFTER_S + 1, is_crash=True):
            release.kill_primary(group)
    primaries = [release.primary(group) for group in release.groups]
    with release.step("the nodes lose their volumes"):
        run("kubectl", "scale", "statefulset", f"{name}-nodes", "--replicas=0")
        run("kubectl", "wait", "--for=delete", "pods", "--selector=app.kubernetes.io/component=nodes", "--timeout=2m")
        run("kubectl", "delete", "pvc", *(f"data-{name}-nodes-{ordinal}" for ordinal in range(3)))
        run("kubectl", "scale", "statefulset", f"{name}-nodes", "--replicas=3")
        run("kubectl", "delete", "job", f"--selector=app.kubernetes.io/instance={name},app.kubernetes.io/component=nodes.users")
        release.upgrade()
    adopted = [release.primary(group) for group in release.groups]
    report(f"{name}: the running primaries are adopted", ", ".join(adopted), adopted == primaries)
    with release.step("all pods are deleted at once"):
        run("kubectl", "delete", "pods", "--all")
        for writer in release.writers:
            if writer.key.startswith("scratch"):
                writer.acknowledged.clear()


def scene_values() -> None:
    """The API server accepts what the chart renders with nearly every value set."""
    without_operator = "--set=metrics.serviceMonitor.enabled=false,metrics.prometheusRule.enabled=false"
    objects = run("helm", "template", "values", packaged_chart(), "--values", Path(__file__).with_name("all-values.yaml"), without_operator)
    accepted = run("kubectl", "create", "--dry-run=server", "--validate=strict", "--filename=-", stdin=objects)
    report("values", f"{len(accepted.splitlines())} objects are valid", is_ok=True)


def scene_redis() -> None:
    """Rolling updates, scaling, crashes and lost volumes, with Redis."""
    exercise("redis", "redis-server")


def scene_valkey() -> None:
    """The same with Valkey."""
    exercise("valkey", "valkey-server")


def issue_certificate(name: str) -> bytes:
    """Puts a new certificate for a release into its Secret, as cert-manager does, and returns it."""
    if not Path("ca.crt").exists():
        run(*NEW_KEY, "-subj", "/CN=CA", "-keyout", "ca.key", "-out", "ca.crt")
    hosts = [f"{name}-main", f"{name}-nodes", f"*.{name}-main-pods", f"*.{name}-nodes-pods"]
    run(*NEW_KEY, "-subj", "/CN=lab", "-keyout", "tls.key", "-out", "tls.crt", "-CA", "ca.crt", "-CAkey", "ca.key",
        "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=" + ",".join(f"DNS:{host}.{DOMAIN}" for host in hosts))
    apply_secret(f"{name}-certificate", "--from-file=tls.crt,tls.key,ca.crt")
    return ssl.PEM_cert_to_DER_cert(Path("tls.crt").read_text())


def install_with_tls(name: str) -> Release:
    issue_certificate(name)
    return Release.with_writers(name, {"tls": {"existingSecret": f"{name}-certificate"}})


def scene_tls() -> None:
    """A rolling update with TLS."""
    release = install_with_tls("tls")
    with release.step("rolling update of Redis", PAUSE_S):
        run("kubectl", "rollout", "restart", "statefulset", "tls-main")


def scene_certificate() -> None:
    """A renewed certificate reaches every node and instance without a restart."""
    release = install_with_tls("certificate")
    before = processes()

    def check_served(renewed: bytes) -> None:
        for address in [(release.host(component, ordinal), port) for component, port in [("main", 6379), ("nodes", 26379)] for ordinal in range(3)]:
            try:
                served = ssl.PEM_cert_to_DER_cert(ssl.get_server_certificate(address, timeout=2))
            except OSError as error:
                raise Failure(f"{address}: {error}") from None
            expect(f"whether {address} has the renewed certificate", served == renewed, True)

    with release.step("the certificate is renewed", PAUSE_S):
        renewed = issue_certificate(release.name)
        wait_for("the renewed certificate", lambda: check_served(renewed))
    expect("the containers", processes(), before)
    with release.step("a switchover afterwards", PAUSE_S):
        release.cfgserver("switchover", "main")


def scene_partition() -> None:
    """The primary's pod is cut off from all others for a minute, while a client still reaches it."""
    release = Release.with_writers("partition")
    pod = release.primary("main")
    stays = release.write_to("on the primary's side", get("pod", pod)["status"]["podIP"])
    release.wait_for_writes()
    with partitioned(pod):
        time.sleep(60)
        expect("whether the primary was replaced", release.primary("main") != pod, True)
    stays.stopping.set()
    release.writers.remove(stays)
    release.settle(had_outage=True)
    lost = wait_for("the written keys", stays.take_lost, 10) + release.take_lost()
    lost_s = max(lost) - min(lost) if lost else 0
    is_saved = any(entry["file"] for entry in json.loads(release.cfgserver("lost", "--json")))
    report("partition: a minute", f"{lost_s:.1f} s of acknowledged writes lost, saved: {is_saved}", lost_s <= 4 and is_saved)


def scene_open() -> None:
    """Without passwords, a node is replaced."""
    release = Release.with_writers("open", {"auth": {"enabled": False}})
    with release.step("a node is replaced", PAUSE_S):
        release.nodes("CFG", "NODE", "REMOVE", 2)
        release.upgrade("--set=nodes.joining.1=4")
        run("kubectl", "delete", "pvc", "data-open-nodes-1", "--wait=false")
        run("kubectl", "delete", "pod", "open-nodes-1")
        wait_for("the new node", lambda: release.nodes("CFG", "NODE", "ADD", 4, f"{release.host('nodes', 1)}:26379"))


def scene_closing() -> None:
    """Passwords are turned on in a running release, whose primary is the first pod to be replaced."""
    release = Release.with_writers("closing", {"auth": {"enabled": False}})
    with release.step("the last pod becomes the primary", PAUSE_S):
        release.cfgserver("switchover", "main", "--to", f"{release.host('main', 2)}:6379")
    # With a user name, an instance without a password accepts any. So clients can get theirs first.
    for writer in release.writers:
        writer.stopping.set()
    release.has_auth = True
    login = release.redis_login()
    for writer in release.writers:
        writer.client = redis.Redis(f"closing-main.{DOMAIN}", **release.options(login))
    earlier, release.writers = release.writers, []
    release.write_to("main with a password", f"closing-main.{DOMAIN}")
    release.wait_for_writes()
    # The nodes restart at the same time as the instances, so a switchover may have to wait for a new leader.
    with release.step("auth.enabled is turned on", DOWN_AFTER_S):
        release.upgrade("--set=auth.enabled=true")
    expect("the earlier writes that are lost", [at for writer in earlier for at in writer.take_lost()], [])
    for pod, port in [(f"closing-{part}-{ordinal}", port) for part, port in [("main", 6379), ("nodes", 26379)] for ordinal in range(3)]:
        reply = run("kubectl", "exec", pod, "--", "redis-cli", "-p", port, "INFO")
        expect(f"whether {pod} demands a password", reply.startswith("NOAUTH"), True)


def scene_alpine() -> None:
    """A Redis image without glibc, whose pods do not have the administrator's password."""
    release = Release.with_writers("alpine", {"redis": {"image": "lab.test/redis:alpine"}})
    for missing in ["/lib64", "/run/auth/node-password"]:
        run("kubectl", "exec", "alpine-main-0", "--", "test", "!", "-e", missing)
    with release.step("rolling update of Redis", PAUSE_S):
        run("kubectl", "rollout", "restart", "statefulset", "alpine-main")


def scene_outside() -> None:
    """A Sentinel client that is given only node ports."""
    nodes, instances = ([(HOST, first + ordinal) for ordinal in range(3)] for first in (30001, 30011))
    addresses = [[f"{host}:{port}" for host, port in pods] for pods in (nodes, instances)]
    release = Release.with_writers("outside", {"outside": {"nodes": addresses[0], "groups": {"main": addresses[1]}}})
    login = release.redis_login()
    sentinel = redis.Sentinel(nodes, sentinel_kwargs=release.options(Login("app", release.secret()["app-password"])), **release.options(login))
    release.writers.append(Writer("main from outside", sentinel.master_for("main"), login))
    with release.step("the primary's pod is deleted", DOWN_AFTER_S):
        run("kubectl", "delete", "pod", release.primary("main"))
    with release.step("the primary's pod is killed", is_crash=True):
        release.kill_primary("main")
    wait_for("all instances", lambda: expect("addresses", sorted([sentinel.discover_master("main"), *sentinel.discover_slaves("main")]), instances))
    for host, port in instances:
        expect(f"the reply on node port {port}", redis.Redis(host, port, **release.options(login)).ping(), True)


def scene_upgrade() -> None:
    """An upgrade from the previous release's chart, with --reuse-values."""
    if not (FOLDER / "previous").exists():
        return
    release = Release.with_writers("upgrade", {"image": {"repository": "lab.test/cfgserver"}}, FOLDER / "previous")
    before, secret = processes(), release.secret()
    release.nodes("ACL", "SETUSER", "app", "-role")
    app = release.nodes("ACL", "GETUSER", "app")
    # The nodes restart at the same time as the instances, so a switchover may have to wait for a new leader.
    with release.step("upgrade of the chart and the program", DOWN_AFTER_S):
        release.upgrade()
    after = processes()
    expect("the pods that were replaced", {pod for pod in after if after[pod] != before.get(pod)}, set(before))
    expect("whether the passwords are kept", secret.items() <= release.secret().items(), True)
    expect("the user app", release.nodes("ACL", "GETUSER", "app"), app)
    release.write_by_sentinel("main")
    release.wait_for_writes()
    with release.step("a switchover, with clients of the old and the new user", DOWN_AFTER_S):
        release.cfgserver("switchover", "main")


def scene_password() -> None:
    """New passwords for the nodes, the applications and Redis, with crashes during the rotation."""
    release = Release.with_writers("password", {"metrics": METRICS})
    before, old = processes(), release.secret()
    with release.step("an upgrade with generated passwords restarts nothing", PAUSE_S):
        release.upgrade()
    with release.step("new passwords on the nodes", PAUSE_S):
        release.upgrade("--set=auth.nodePassword=new-for-nodes,auth.appPassword=new-for-apps")
        wait_for("the new passwords on the nodes", check_jobs)
        for user, password, key in [("app", "new-for-apps", "app-password"), ("default", "new-for-nodes", "node-password")]:
            expect(f"{user}'s old password", release.nodes("AUTH", user, old[key]), "OK")
            expect(f"{user}'s new password", release.nodes("AUTH", user, password), "OK")
        for pod in [pod for pod in before if "-nodes-" in pod]:
            wait_for("the changed file", lambda: expect(pod, run("kubectl", "exec", pod, "--", "cat", "/run/auth/node-password"), "new-for-nodes"))
        release.nodes("ACL", "SETUSER", "default", f"<{old['node-password']}")
    expect("the containers", processes(), before)
    rotate_with_crashes(release)


def wait_for_exporters(pods: list[str], count: int) -> None:
    """Waits until each exporter has been given this many passwords."""
    def check(pod: str) -> None:
        log = run("kubectl", "logs", pod, "--container=metrics-password")
        expect(f"the passwords that the exporter of {pod} has got", log.count("has the current password"), count)

    wait_for("the exporters", lambda: [check(pod) for pod in pods])


def move_clients(clients: list[Writer], password: str) -> None:
    for client in clients:
        if client.login:
            client.login.passwords = [password]


def expect_only(password: str, dropped: str, release: Release, pods: list[str]) -> None:
    for pod in pods:
        expect(f"the new password on {pod}", release.instance(pod, "AUTH", password), "OK")
        expect(f"whether {pod} takes the old password", release.instance(pod, "AUTH", dropped, codes=(0, 1)) == "OK", False)
        check_exporter(pod)


def report_logins(release: Release, clients: list[Writer], since: float) -> None:
    logins = sum(at > since for client in clients for _, at in client.acknowledged)
    refusals = [refusal for client in clients for refusal in client.refusals]
    report(f"{release.name}: logins", f"{logins} accepted, {len(refusals)} refused {sorted(set(refusals)) or ''}".strip(), not refusals)


def rotate_with_crashes(release: Release) -> None:
    """Rotates the password of Redis. Each client knows one password, and logs in for every request."""
    old, new = release.secret()["redis-password"], "new-for-redis"
    pods = [f"{release.name}-main-{ordinal}" for ordinal in range(3)]
    wait_for_exporters(pods, 1)
    before, began = processes(), time.monotonic()
    for writer in release.writers:
        writer.reconnects = True
    visitors = [release.visit(pod, old) for pod in pods]
    with release.step("a new password for Redis", PAUSE_S):
        release.upgrade(f"--set=auth.redisPassword={new}")
        wait_for("the new password on the instances", check_jobs)
        visitors += [release.visit(pod, new) for pod in pods]
        move_clients(release.writers[:1], new)
        wait_for_exporters(pods, 2)
    expect("the containers", processes(), before)

    crashed = release.primary("main")
    with release.step("the primary is killed between the commands", DOWN_AFTER_S + 1, is_crash=True):
        release.kill_primary("main")
    since = time.monotonic()
    wait_for("both passwords on all instances", lambda: [visitor.check_writes_since(since) for visitor in visitors])
    replica = next(pod for pod in pods if pod not in (crashed, release.primary("main")))
    leader = release.leader()
    # A Sentinel client asks the nodes for each connection, so it may have to wait for another node.
    with release.step("a replica is dead, the leader is killed, and the old password is dropped", DOWN_AFTER_S), dead(replica):
        kill(processes_of(leader))
        move_clients([*release.writers, *visitors], new)
        release.wait_for_writes()
        wait_for("the second command", release.drop_old_password, 60)
        expect_only(new, old, release, [pod for pod in pods if pod != replica])
    since = time.monotonic()
    wait_for("logins on all instances", lambda: [visitor.check_writes_since(since) for visitor in visitors])
    expect_only(new, old, release, pods)
    after = processes()
    expect("the pods that have restarted", {pod for pod in after if after[pod] != before[pod]}, {crashed, replica, leader})
    report_logins(release, [*release.writers, *visitors], began)


def scene_existing() -> None:
    """A new password for Redis restarts no pod of a release that uses the nodes of another."""
    release = Release.with_writers("existing")
    # The exporter's password file must escape both characters.
    old, new = "old-for-guest", 'new-"for\\guest'
    auth = {"redisPassword": old, "nodePassword": release.secret()["node-password"]}
    guest = Release("guest", {"auth": auth, "nodes": {"existing": [f"existing-nodes.{DOMAIN}"]}, "groups": [{"name": "own"}], "metrics": METRICS})
    pods = [f"guest-own-{ordinal}" for ordinal in range(3)]
    writer = guest.write_to("own by Service", f"guest-own.{DOMAIN}")
    writer.reconnects = True
    release.writers.append(writer)
    release.settle()
    wait_for_exporters(pods, 1)
    before, began = processes(), time.monotonic()
    with release.step("a new password for the other release's Redis", PAUSE_S):
        guest.upgrade("--set-json", f"auth.redisPassword={json.dumps(new)}")
        wait_for_exporters(pods, 2)
        move_clients([writer], new)
        release.wait_for_writes()
        release.drop_old_password()
    expect_only(new, old, guest, pods)
    expect("the containers", processes(), before)
    report_logins(release, [writer], began)


def scene_lost_secret() -> None:
    """The chart is installed again on its old volumes, with a new Secret."""
    release = Release.with_writers("lost")
    release.instance(release.primary("main"), "SET", "state", "kept")
    for writer in release.writers:
        writer.stopping.set()
    run("helm", "uninstall", "lost", "--wait")
    run("kubectl", "wait", "--for=delete", "pods", "--all", "--timeout=2m")
    run("kubectl", "delete", "secret", "lost")
    release = Release("lost")
    wait_for("the users on the nodes", check_jobs)
    release.write_by_sentinel("main")
    release.settle(had_outage=True)
    state = release.instance(release.primary("main"), "GET", "state")
    report("lost: the data with a new Secret", state, state == "kept")


def scene_acl() -> None:
    """A rolling update with an ACL file that turns the default user off."""
    apply_secret("acl-file", "--from-literal=users.acl=user default off\nuser manager on >for-redis ~* &* +@all\n")
    values = {"auth": {"redisPassword": "for-redis"}, "redis": {"acl": {"existingSecret": "acl-file", "user": "manager"}}}
    release = Release.with_writers("acl", values)
    with release.step("rolling update of Redis", PAUSE_S):
        run("kubectl", "rollout", "restart", "statefulset", "acl-main")


def start_old_pod(name: str, config: list[str], *options: str) -> str:
    """Starts a server outside the chart, and returns its IP address."""
    script = f'printf "%s\\n" "$@" >/own.conf && exec redis-server /own.conf {" ".join(options)}'
    container = {"name": name, "image": REDIS_IMAGE, "command": ["sh", "-c", script, "sh", *config]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container]}}
    run("kubectl", "create", "--filename=-", stdin=json.dumps(pod))
    run("kubectl", "wait", "--for=condition=Ready", "pod", name, "--timeout=1m")
    return get("pod", name)["status"]["podIP"]


def scene_moving_in() -> None:
    """A primary, a replica and a Sentinel of another installation are replaced by the chart's pods."""
    release = Release("moving", {"auth": {"redisPassword": "kept"}, "redis": {"replicas": 0}})
    shared = ["requirepass kept", "masterauth kept", "repl-diskless-sync-delay 0"]
    old = start_old_pod("old-0", shared)
    start_old_pod("old-1", [*shared, f"replicaof {old} 6379"])
    start_old_pod("old-sentinel", [f"sentinel monitor mymaster {old} 6379 1", "sentinel auth-pass mymaster kept"], "--sentinel")
    old_client = release.write_to("main at the old address", old)
    release.wait_for_writes()
    wait_for("the nodes", release.check_rolled_out)
    release.nodes("SENTINEL", "CONFIG", "SET", "resolve-hostnames", "yes")
    release.nodes("CFG", "MONITOR", "main", old, 6379, 2, "auth-pass", "kept", "mode", "observe")
    release.write_by_sentinel("main")
    release.wait_for_writes()
    with release.step("the nodes take over, and the pods join as replicas", PAUSE_S):
        run("kubectl", "exec", "old-sentinel", "--", "redis-cli", "-e", "-p", 26379, "SENTINEL", "REMOVE", "mymaster")
        release.nodes("SENTINEL", "SET", "main", "mode", "manage")
        release.upgrade("--set=redis.replicas=3")
    release.write_to("main by Service", f"moving-main.{DOMAIN}")
    old_client.client = release.writers[-1].client
    release.wait_for_writes()

    def check_old_pods_down() -> None:
        replicas = str(release.nodes("SENTINEL", "REPLICAS", "main"))
        expect("the replicas that are down", replicas.count("s_down,"), 2)

    with release.step("switchover, and the old pods go", PAUSE_S):
        release.cfgserver("switchover", "main", "--to", f"{release.host('main', 0)}:6379")
        release.settle()
        run("kubectl", "delete", "pods", "old-0", "old-1", "old-sentinel")
        wait_for("the old pods to be down", check_old_pods_down)
        release.nodes("SENTINEL", "RESET", "main")

    def check_members() -> None:
        instances = json.loads(release.cfgserver("status", "main", "--json"))["instances"]
        expect("the instances", {instance.get("host-name") for instance in instances}, {release.host("main", ordinal) for ordinal in range(3)})

    wait_for("the nodes to forget the old pods", check_members)


def scene_restore() -> None:
    """A dump.rdb replaces the data of a running group."""
    release = Release.with_writers("restore")
    primary, saved_at = release.primary("main"), time.monotonic()
    release.instance(primary, "SET", "state", "saved")
    release.instance(primary, "SAVE")
    run("kubectl", "cp", f"{primary}:/data/dump.rdb", "dump.rdb")
    release.instance(primary, "SET", "state", "spoiled")

    def check_restored() -> None:
        for pod in [f"restore-main-{ordinal}" for ordinal in range(3)]:
            expect(f"the key on {pod}", release.instance(pod, "GET", "state"), "saved")

    with release.step("the snapshot is restored"):
        release.nodes("SENTINEL", "SET", "main", "failover", "off")
        release.instance(primary, "CONFIG", "SET", "appendonly", "no")
        release.instance(primary, "CONFIG", "SET", "save", "")
        run("kubectl", "exec", primary, "--", "rm", "-rf", "/data/appendonlydir", "/data/appendonly.aof")
        run("kubectl", "cp", "dump.rdb", f"{primary}:/data/dump.rdb")
        # The container may end before redis-cli does.
        release.instance(primary, "SHUTDOWN", "NOSAVE", codes=(0, 1, 137))
        wait_for("the snapshot on all instances", check_restored)
        release.nodes("SENTINEL", "SET", "main", "failover", "on")
        release.wait_for_writes()
        expect("lost writes from before the snapshot", [at for at in release.take_lost() if at < saved_at], [])
    check_restored()
    expect("the primary and its appendonly", (release.primary("main"), release.setting("appendonly")), (primary, "yes"))


def scene_confirming() -> None:
    """With confirmingReplicas, a crash loses no confirmed write; 0 turns the setting off."""
    release = Release.with_writers("confirming", {"redis": {"confirmingReplicas": 1}})
    wait_for("the protection", lambda: expect("min-replicas-to-write", release.setting("min-replicas-to-write"), "1"))
    with release.step("the primary is killed", 3 * DOWN_AFTER_S):
        release.kill_primary("main")
    with release.step("a rolling update turns the setting off", DOWN_AFTER_S):
        release.upgrade("--set=redis.confirmingReplicas=0")
    wait_for("Redis's default", lambda: expect("min-replicas-to-write", release.setting("min-replicas-to-write"), "0"))


def scene_nodes() -> None:
    """The cluster secret is rotated, and three nodes become five."""
    release = Release.with_writers("grow")
    expect_refusal(release, "auth.previousClusterSecret", "--set=auth.clusterSecret=a-new-secret")
    with release.step("the nodes get both secrets", PAUSE_S):
        release.upgrade(f"--set-string=auth.clusterSecret=a-new-secret,auth.previousClusterSecret={release.secret()['cluster-secret']}")
    with release.step("the nodes drop the old secret", PAUSE_S):
        release.upgrade("--set=auth.previousClusterSecret=")
    joining = "nodes.joining.3=4,nodes.joining.4=5"
    expect_refusal(release, joining, "--set=nodes.count=5")
    with release.step("two nodes join", PAUSE_S):
        notes = release.upgrade(f"--set=nodes.count=5,{joining}")
        commands = [line for line in notes.splitlines() if "CFG NODE ADD" in line]
        expect("the commands in the notes", len(commands), 2)
        for command in commands:
            wait_for("the new node", lambda: expect(command, run("sh", "-c", command), "OK\n"))
        release.nodes("SENTINEL", "SET", "main", "quorum", 3)
    expect("the nodes", len(json.loads(release.cfgserver("status", "--json"))["nodes"]), 5)


def scene_volumes() -> None:
    """The manual's steps for larger volumes restart no pod. The lab has no driver that would then grow the file systems."""
    release = Release.with_writers("large")
    before, size = processes(), {"resources": {"requests": {"storage": "16Gi"}}}
    claims = [f"data-large-main-{ordinal}" for ordinal in range(3)]
    with release.step("the volumes are resized", PAUSE_S):
        for claim in claims:
            run("kubectl", "patch", "pvc", claim, "--patch", json.dumps({"spec": size}))
        run("kubectl", "delete", "statefulset", "large-main", "--cascade=orphan")
        release.upgrade("--set", "redis.storage=16Gi")
    template = get("statefulset", "large-main")["spec"]["volumeClaimTemplates"][0]
    sizes = [claim["spec"]["resources"] for claim in [template, *get("pvc", *claims)["items"]]]
    expect("the sizes of the template and the claims", sizes, [size["resources"]] * 4)
    expect("the containers", processes(), before)
