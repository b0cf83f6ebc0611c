"""An installation of the chart, its clients, and the checks after each step."""

import base64
import contextlib
import json
import os
import signal
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import redis

from clients import TIMEOUTS, Login, Visitor, Writer
from cluster import DOMAIN, HOST, Failure, expect, run, wait_for, write

# scripts/lib/chart copies this package beside the packaged chart.
FOLDER = Path(__file__).parents[1]
REDIS_IMAGE = "lab.test/redis:1"
METRICS = {"enabled": True, "image": {"repository": "lab.test/exporter", "tag": "latest"}}
INSTALL_S, PAUSE_S, DOWN_AFTER_S = 30, 0.5, 5
# Writes that were acknowledged this long before a crash have been replicated.
REPLICATED_S = 0.2
# The status keeps reporting these for a while after an outage.
PAST_EVENTS = {"lost-writes", "given-up"}
failures: list[str] = []


def report(what: str, figures: str, is_ok: bool) -> None:
    print(f"{'ok    ' if is_ok else 'FAILED'} {what}: {figures}")
    if not is_ok:
        failures.append(what)


def packaged_chart() -> Path:
    return next(FOLDER.glob("release/*.tgz"))


def get(*words: str) -> Any:
    return json.loads(run("kubectl", "get", *words, "--output=json"))


def check_jobs() -> None:
    for job in get("jobs")["items"]:
        expect(f"completions of {job['metadata']['name']}", job["status"].get("succeeded"), 1)


class Release:
    """Installs a chart with these values. Sentinel clients log in on the nodes as `app`, or as `default` if the chart has no such user."""

    def __init__(self, name: str, values: dict[str, Any] | None = None, chart: Path | None = None) -> None:
        values = values or {}
        values = {**values, "redis": {"image": REDIS_IMAGE, **values.get("redis", {})}}
        self.name, self.groups = name, [group["name"] for group in values.get("groups", [{"name": "main"}])]
        self.has_tls, self.has_auth = "tls" in values, values.get("auth", {}).get("enabled", True)
        self.redis_user = values["redis"].get("acl", {}).get("user", "default")
        self.confirming = values["redis"].get("confirmingReplicas", 0)
        self.writers: list[Writer] = []
        self.crashed_at, self.installed_at = 0.0, time.monotonic()
        run("helm", "install", name, chart or packaged_chart(), "--values", write("values.json", values))

    @classmethod
    def with_writers(cls, name: str, values: dict[str, Any] | None = None, chart: Path | None = None) -> "Release":
        release = cls(name, values, chart)
        # Clients that log in before their user exists would make the nodes report failed logins.
        wait_for("the users on the nodes", check_jobs)
        for group in release.groups:
            release.write_by_sentinel(group)
            release.write_to(f"{group} by Service", f"{name}-{group}.{DOMAIN}")
        release.wait_for_writes()
        took = max(writer.acknowledged[0][1] for writer in release.writers) - release.installed_at
        report(f"{name}: install", f"writes after {took:.1f} s", took <= INSTALL_S)
        release.settle()
        return release

    def upgrade(self, *options: str) -> str:
        return run("helm", "upgrade", self.name, packaged_chart(), "--reuse-values", *options)

    def secret(self) -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in get("secret", self.name)["data"].items()}

    def host(self, component: str, ordinal: int) -> str:
        return f"{self.name}-{component}-{ordinal}.{self.name}-{component}-pods.{DOMAIN}"

    # --- clients ---

    def options(self, login: Login | None) -> dict[str, Any]:
        return {**TIMEOUTS, "credential_provider": login, **({"ssl": True, "ssl_ca_certs": "ca.crt"} if self.has_tls else {})}

    def redis_login(self) -> Login | None:
        return Login(self.redis_user, self.secret()["redis-password"]) if self.has_auth else None

    def write_to(self, key: str, host: str) -> Writer:
        login = self.redis_login()
        self.writers.append(Writer(key, redis.Redis(host, **self.options(login)), login, self.confirming))
        return self.writers[-1]

    def write_by_sentinel(self, group: str) -> None:
        secret, login = self.secret(), self.redis_login()
        user, key = ("app", "app-password") if "app-password" in secret else ("default", "node-password")
        to_nodes = self.options(Login(user, secret[key]) if self.has_auth else None)
        nodes = [(self.host("nodes", ordinal), 26379) for ordinal in range(3)]
        client = redis.Sentinel(nodes, sentinel_kwargs=to_nodes, **self.options(login)).master_for(group)
        self.writers.append(Writer(f"{group} by Sentinel as {user}", client, login, self.confirming))

    def visit(self, pod: str, password: str) -> Visitor:
        login = Login(self.redis_user, password)
        host = f"{pod}.{pod.rpartition('-')[0]}-pods.{DOMAIN}"
        return Visitor(pod, redis.Redis(host, **self.options(login)), login)

    def wait_for_writes(self) -> None:
        since = time.monotonic()
        wait_for("writes", lambda: [writer.check_writes_since(since) for writer in self.writers])

    def take_lost(self) -> list[float]:
        return [at for writer in self.writers for at in wait_for("the written keys", writer.take_lost, 10)]

    # --- commands in pods, as the manual gives them ---

    def cfgserver(self, *words: str, codes: tuple[int, ...] = (0,)) -> str:
        tls = ["--tls", "--tls-ca-cert-file=/run/tls/ca.crt"] if self.has_tls else []
        return run("kubectl", "exec", f"{self.name}-nodes-0", "--", "cfgserver", *words, *tls, codes=codes)

    def redis_cli(self, pod: str, key: str, *words: object, codes: tuple[int, ...] = (0,)) -> str:
        login = f"REDISCLI_AUTH=$(cat /run/auth/{key}) " if self.has_auth else ""
        tls = ["--tls", "--cacert", "/run/tls/ca.crt"] if self.has_tls else []
        return run("kubectl", "exec", pod, "--", "sh", "-c", f'{login}redis-cli "$@"', "sh", "-e", *tls, *words, codes=codes).strip()

    def nodes(self, *words: object) -> str:
        return self.redis_cli(f"{self.name}-nodes-0", "node-password", "-p", 26379, *words)

    def instance(self, pod: str, *words: object, codes: tuple[int, ...] = (0,)) -> str:
        user = ["--user", self.redis_user] if self.has_auth else []
        return self.redis_cli(pod, "redis-password", *user, *words, codes=codes)

    def setting(self, name: str) -> str:
        """Returns a setting of the primary of `main`."""
        return self.instance(self.primary("main"), "CONFIG", "GET", name).split()[-1]

    def primary(self, group: str) -> str:
        instances = json.loads(self.cfgserver("status", group, "--json", codes=(0, 2)))["instances"]
        return next(instance["host-name"] for instance in instances if instance["is-primary"]).split(".")[0]

    def leader(self) -> str:
        """Returns the leader's pod, unless that node has joined later."""
        leader = json.loads(self.cfgserver("status", "--json", codes=(0, 2))).get("leader")
        if not leader:
            raise Failure("the nodes have no leader")
        return f"{self.name}-nodes-{leader - 1}"

    def drop_old_password(self) -> str:
        return self.cfgserver("password", "drop-old", "--all")

    # --- steps ---

    def check_rolled_out(self) -> None:
        for found in get("statefulsets")["items"]:
            counts = {found["status"].get(count, 0) for count in ["replicas", "readyReplicas", "updatedReplicas"]}
            if counts != {found["spec"]["replicas"]} or found["status"].get("observedGeneration") != found["metadata"]["generation"]:
                raise Failure(f"{found['metadata']['name']}: {found['status']}")
        check_jobs()

    def check_settled(self, had_outage: bool) -> None:
        self.check_rolled_out()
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
        lost = self.take_lost()
        is_kept = all(is_crash and abs(at - self.crashed_at) < REPLICATED_S for at in lost)
        figures = f"longest pause {pause:.2f} s, {len(lost)} writes lost, settled after {time.monotonic() - began:.0f} s"
        report(f"{self.name}: {what}", figures, is_kept and pause <= pause_s)

    def scale(self, replicas: int) -> None:
        run("kubectl", "scale", "statefulset", f"{self.name}-main", f"--replicas={replicas}")

    def kill_primary(self, group: str) -> None:
        pod = self.primary(group)
        processes = processes_of(pod)
        self.crashed_at = time.monotonic()
        kill(processes)
        run("kubectl", "delete", "pod", pod, "--grace-period=1")


def kill(processes: list[Path]) -> None:
    expect("whether there is a process to kill", bool(processes), True)
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(process.name), signal.SIGKILL)


@contextlib.contextmanager
def dead(pod: str) -> Iterator[None]:
    """Kills a pod, and leaves its successor without a host meanwhile."""
    run("kubectl", "cordon", "lab")
    try:
        kill(processes_of(pod))
        run("kubectl", "delete", "pod", pod, "--grace-period=1")
        yield
    finally:
        run("kubectl", "uncordon", "lab")


def check_exporter(pod: str) -> None:
    """Checks that the exporter of a pod can log in."""
    try:
        with urllib.request.urlopen(f"http://{get('pod', pod)['status'].get('podIP')}:9121/metrics", timeout=5) as reply:
            lines = reply.read().decode().splitlines()
    except OSError as error:
        raise Failure(f"the exporter of {pod}: {error}") from None
    expect(f"the exporter of {pod}", [line for line in lines if line.startswith("redis_up ")], ["redis_up 1"])


@contextlib.contextmanager
def partitioned(pod: str) -> Iterator[None]:
    """Drops the packets between a pod and all other pods. Its kubelet and the clients still reach it."""
    nft = ["nsenter", f"--net={processes_of(pod)[0]}/ns/net", "nft"]
    run(*nft, "add table ip cut; add chain ip cut input { type filter hook input priority 0; }")
    run(*nft, f"add rule ip cut input iif != lo ip saddr != {HOST} drop")
    yield
    run(*nft, "delete table ip cut")


def processes_of(pod: str) -> list[Path]:
    return [process for process in Path("/proc").glob("[0-9]*") if is_in_pod(process, pod)]


def is_in_pod(process: Path, pod: str) -> bool:
    """Whether it is `cfgserver run` or the node in this pod, with which the other processes of its container die."""
    with contextlib.suppress(OSError):
        words = (process / "cmdline").read_bytes()
        return f"--name={pod}.".encode() in words or f"/nodes/{pod}.toml".encode() in words
    return False
