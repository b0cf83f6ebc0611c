"""Installs the packaged chart, and does to it what Kubernetes and its operators do. Started by scripts/lib/chart.

usage: kubernetes_lab FOLDER [RELEASE...]
"""

import base64
import contextlib
import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

FOLDER = Path(sys.argv[1])
sys.path.append(str(FOLDER / "tools/python"))

import redis
from clients import TIMEOUTS, Writer
from cluster import Failure, run, start_cluster, wait_for, write

INSTALL_S, PAUSE_S, DOWN_AFTER_S = 30, 0.5, 5
# Writes that were acknowledged this long before a crash have been replicated.
REPLICATED_S = 0.2
# The status keeps reporting these for a while after an outage.
PAST_EVENTS = {"lost-writes", "given-up"}
DOMAIN = "default.svc.cluster.local"
failures: list[str] = []


def report(what: str, figures: str, is_ok: bool) -> None:
    print(f"{'ok    ' if is_ok else 'FAILED'} {what}: {figures}")
    if not is_ok:
        failures.append(what)


class Release:
    """An installation with the group `main` on volumes, and the group `scratch` without."""

    def __init__(self, name: str, server: str, groups: list[str], tls: bool = False, auth: bool = True) -> None:
        self.name, self.groups, self.tls = name, groups, tls
        self.crashed_at = 0.0
        values = {"redis": {"image": "lab.test/redis:1", "command": server}, "tls": {"existingSecret": "certificates" if tls else ""},
                  "auth": {"enabled": auth}, "groups": [{"name": group, "persistence": group == "main"} for group in groups]}
        self.helm = [name, next(FOLDER.glob("release/*.tgz")), "--values", write("values.json", values)]
        began = time.monotonic()
        run("helm", "install", *self.helm)
        secret = json.loads(run("kubectl", "get", "secret", name, "--output=json"))["data"]
        options = {**TIMEOUTS, **({"ssl": True, "ssl_ca_certs": "ca.crt"} if tls else {})}
        to_redis, to_nodes = ({**options, "password": base64.b64decode(secret[key]) if auth else None}
                              for key in ["redis-password", "node-password"])
        nodes = [(f"{name}-nodes-{ordinal}.{name}-nodes-pods.{DOMAIN}", 26379) for ordinal in range(3)]
        self.sentinel = redis.Sentinel(nodes, sentinel_kwargs=to_nodes, **to_redis)
        self.writers = [writer for group in groups for writer in [
            Writer(f"{group} by Sentinel", self.sentinel.master_for(group)),
            Writer(f"{group} by Service", redis.Redis(f"{name}-{group}.{DOMAIN}", **to_redis)),
        ]]
        self.wait_for_writes()
        took = max(writer.acknowledged[0][1] for writer in self.writers) - began
        report(f"{name}: install", f"writes after {took:.1f} s", took <= INSTALL_S)
        self.settle()

    def wait_for_writes(self) -> None:
        since = time.monotonic()
        wait_for("writes", lambda: [writer.check_writes_since(since) for writer in self.writers])

    def cfgserver(self, *words: str, codes: tuple[int, ...] = (0,)) -> str:
        tls = ["--tls", "--tls-ca-cert-file=/run/tls/ca.crt"] if self.tls else []
        return run("kubectl", "exec", f"{self.name}-nodes-0", "--", "cfgserver", *words, *tls, codes=codes)

    def check_settled(self, had_outage: bool) -> None:
        for found in json.loads(run("kubectl", "get", "statefulsets", "--output=json"))["items"]:
            counts = {found["status"].get(count, 0) for count in ["replicas", "readyReplicas", "updatedReplicas"]}
            if counts != {found["spec"]["replicas"]} or found["status"]["observedGeneration"] != found["metadata"]["generation"]:
                raise Failure(f"{found['metadata']['name']}: {found['status']}")
        status = json.loads(self.cfgserver("status", "--json", codes=(0, 2)))
        problems = [problem for problem in status["problems"] if not (had_outage and problem["kind"] in PAST_EVENTS)]
        if problems or status["health"] == "unknown":
            raise Failure(f"{status['health']}: {problems}")

    def settle(self, had_outage: bool = False) -> None:
        wait_for("ready pods and status OK", lambda: self.check_settled(had_outage))
        self.wait_for_writes()

    @contextlib.contextmanager
    def step(self, what: str, pause_s: float = float("inf"), is_crash: bool = False) -> Iterator[None]:
        """Checks a step as the clients saw it. A crash may lose the writes that were not replicated yet."""
        began = time.monotonic()
        yield
        self.settle(had_outage=pause_s > PAUSE_S)
        pause = max(writer.longest_pause(began) for writer in self.writers)
        lost = [at for writer in self.writers for at in writer.take_lost()]
        is_kept = all(is_crash and abs(at - self.crashed_at) < REPLICATED_S for at in lost)
        figures = f"longest pause {pause:.2f} s, {len(lost)} writes lost, settled after {time.monotonic() - began:.0f} s"
        report(f"{self.name}: {what}", figures, is_kept and pause <= pause_s)

    def primary(self, group: str) -> str:
        instances = json.loads(self.cfgserver("status", group, "--json"))["instances"]
        return next(instance["host-name"] for instance in instances if instance["is-primary"]).split(".")[0]

    def scale(self, replicas: int) -> None:
        run("kubectl", "scale", "statefulset", f"{self.name}-main", f"--replicas={replicas}")

    def kill_primary(self, group: str) -> None:
        pod = self.primary(group)
        processes = [process for process in Path("/proc").glob("[0-9]*") if is_in_pod(process, pod)]
        self.crashed_at = time.monotonic()
        for process in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(process.name), signal.SIGKILL)
        run("kubectl", "delete", "pod", pod, "--grace-period=1")

    def uninstall(self) -> None:
        for writer in self.writers:
            writer.stopping.set()
        run("helm", "uninstall", self.name, "--cascade=foreground", "--wait")


def is_in_pod(process: Path, pod: str) -> bool:
    """Whether it is `cfgserver run` in this pod, with which the other processes of its container die."""
    with contextlib.suppress(OSError):
        return f"--name={pod}.".encode() in (process / "cmdline").read_bytes()
    return False


def exercise(name: str, server: str) -> None:
    release = Release(name, server, ["main", "scratch"])
    with release.step("rolling update of Redis", PAUSE_S):
        run("helm", "upgrade", *release.helm, "--set-string=redis.config=appendonly yes\nhz 11")
    with release.step("rolling update of the nodes", PAUSE_S):
        run("kubectl", "rollout", "restart", "statefulset", f"{name}-nodes")
    with release.step("scale to 5", PAUSE_S):
        release.scale(5)
    with release.step("scale to 2, with the primary on a pod that goes", PAUSE_S):
        release.cfgserver("switchover", "main", "--to", f"{name}-main-4.{name}-main-pods.{DOMAIN}:6379")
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
    adopted = [release.primary(group) for group in release.groups]
    report(f"{name}: the running primaries are adopted", ", ".join(adopted), adopted == primaries)
    with release.step("all pods are deleted at once"):
        run("kubectl", "delete", "pods", "--all")
        for writer in release.writers:
            if writer.key.startswith("scratch"):
                writer.acknowledged.clear()
    release.uninstall()


def exercise_tls() -> None:
    names = [f"tls-main.{DOMAIN}", f"*.tls-main-pods.{DOMAIN}", f"*.tls-nodes-pods.{DOMAIN}"]
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run(*new, "-subj", "/CN=CA", "-keyout", "ca.key", "-out", "ca.crt")
    run(*new, "-subj", "/CN=lab", "-keyout", "tls.key", "-out", "tls.crt", "-CA", "ca.crt", "-CAkey", "ca.key",
        "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in names))
    run("kubectl", "create", "secret", "generic", "certificates", "--from-file=tls.crt,tls.key,ca.crt")
    release = Release("tls", "redis-server", ["main"], tls=True)
    with release.step("rolling update of Redis", PAUSE_S):
        run("kubectl", "rollout", "restart", "statefulset", "tls-main")
    release.uninstall()


def exercise_open() -> None:
    """Without passwords. Replaces a node as the manual says."""
    release = Release("open", "redis-server", ["main"], auth=False)

    def change_nodes(*words: object) -> None:
        try:
            redis.Redis(f"open-nodes-0.open-nodes-pods.{DOMAIN}", 26379, socket_timeout=60).execute_command("CFG", "NODE", *words)
        except redis.RedisError as error:
            raise Failure(str(error)) from None

    with release.step("a node is replaced", PAUSE_S):
        change_nodes("REMOVE", 2)
        run("helm", "upgrade", *release.helm, "--set=nodes.joining.1=4")
        run("kubectl", "delete", "pvc", "data-open-nodes-1", "--wait=false")
        run("kubectl", "delete", "pod", "open-nodes-1")
        wait_for("the new node", lambda: change_nodes("ADD", 4, f"open-nodes-1.open-nodes-pods.{DOMAIN}:26379"))
    release.uninstall()


def main() -> int:
    releases = {"redis": lambda: exercise("redis", "redis-server"), "valkey": lambda: exercise("valkey", "valkey-server"),
                "tls": exercise_tls, "open": exercise_open}
    os.chdir(FOLDER / "state")
    start_cluster(FOLDER)
    try:
        for name in sys.argv[2:] or releases:
            releases[name]()
    except Failure as failure:
        print(f"FAILED {failure}\n{run('kubectl', 'get', 'pods', '--output=wide')}")
        print(run("kubectl", "logs", "--selector=app.kubernetes.io/name=cfgserver", "--prefix", "--tail=15", "--ignore-errors"))
        return 1
    return 1 if failures else 0


sys.exit(main())
