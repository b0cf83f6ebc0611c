"""A Kubernetes of one host, with CoreDNS and a stock of volumes. Must run in namespaces of its own, in an empty folder."""

import json
import os
import secrets
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

HOST, PODS, SERVICES = "10.200.0.1", "10.200.0.0/24", "10.201.0.0/24"
VOLUMES = 120
DOMAIN = "default.svc.cluster.local"
T = TypeVar("T")


class Failure(Exception):
    """A command or a check has failed."""


def run(*words: object, stdin: str | None = None, codes: tuple[int, ...] = (0,)) -> str:
    done = subprocess.run([str(word) for word in words], input=stdin, capture_output=True, text=True, check=False)
    if done.returncode not in codes:
        raise Failure(f"{' '.join(map(str, words))}: {done.stdout}{done.stderr}")
    return done.stdout


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failure(f"{what}: wanted {wanted!r}, got {found!r}")


def wait_for(what: str, attempt: Callable[[], T], seconds: float = 120) -> T:
    """Repeats `attempt` until it raises no Failure, and returns its result."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except Failure as failure:
            if time.monotonic() > deadline:
                raise Failure(f"timed out waiting for {what}: {failure}") from None
        time.sleep(0.5)


def start(program: str, *options: str) -> None:
    with open(f"{program}.log", "ab") as log:
        subprocess.Popen([program, *options], stdout=log, stderr=log)


def write(name: str, content: object) -> str:
    Path(name).write_text(content if isinstance(content, str) else json.dumps(content))
    return os.path.abspath(name)


def prepare_host() -> None:
    run("hostname", "lab")
    for target in ["/var/lib", "/var/log"]:
        os.mkdir(Path(target).name)
        run("mount", "--bind", Path(target).name, target)
    resolver = f"nameserver {HOST}\nsearch default.svc.cluster.local\n"
    run("mount", "--bind", write("resolv.conf", resolver), "/etc/resolv.conf")
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("mount", "--make-rshared", "/")
    # A bridge without a fixed MAC address takes the lowest of its ports, so it changes as pods come and go. Running pods would
    # then reach neither DNS nor Services until their ARP entry expires, after about 30 s.
    bridge = "link add cni0 address 02:00:00:00:00:01 up type bridge"
    network = ["link set lo up", bridge, f"address add {HOST}/24 dev cni0", f"route add {SERVICES} dev cni0"]
    run("ip", "-batch", "-", stdin="\n".join(network) + "\n")
    # A redirect would let replies of pods bypass the translation of Service addresses.
    for interface in ["all", "cni0"]:
        write(f"/proc/sys/net/ipv4/conf/{interface}/send_redirects", "0")


def start_control_plane() -> str:
    """Returns the path of the kubeconfig."""
    token, certificate = secrets.token_hex(), os.path.abspath("certificates/apiserver.crt")
    run("openssl", "genrsa", "-out", "accounts.key")
    start("etcd", "--data-dir=etcd", "--unsafe-no-fsync")
    start("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=certificates", f"--advertise-address={HOST}",
          f"--token-auth-file={write('tokens', f'{token},admin,admin,system:masters')}", f"--service-cluster-ip-range={SERVICES}",
          "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
          "--service-account-issuer=https://kubernetes.default.svc", "--kubelet-preferred-address-types=InternalIP")
    config = os.environ["KUBECONFIG"] = write("kubeconfig", {
        "apiVersion": "v1", "kind": "Config", "current-context": "lab",
        "clusters": [{"name": "lab", "cluster": {"server": f"https://{HOST}:6443", "certificate-authority": certificate}}],
        "users": [{"name": "lab", "user": {"token": token}}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
    })
    wait_for("the API server", lambda: run("kubectl", "get", "--raw", "/readyz"))
    alone = [f"--kubeconfig={config}", "--leader-elect=false", "--secure-port=0"]
    start("kube-scheduler", *alone)
    start("kube-controller-manager", *alone, "--service-account-private-key-file=accounts.key", f"--root-ca-file={certificate}",
          "--flex-volume-plugin-dir=plugins", "--pvclaimbinder-sync-period=1s")
    zone = f"cluster.local {{\n bind {HOST}\n kubernetes cluster.local {{\n  kubeconfig {config} lab\n }}\n}}\n"
    start("coredns", "-conf", write("Corefile", zone))
    return config


def start_worker(folder: Path, config: str) -> None:
    os.mkdir("cni")
    addresses = {"type": "host-local", "subnet": PODS, "routes": [{"dst": SERVICES}]}
    bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "hairpinMode": True, "ipam": addresses}
    write("cni/pods.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
    runtime = {"sandbox_image": "lab.test/pause:1", "cni.bin_dir": f"{folder}/tools/debian/usr/lib/cni", "cni.conf_dir": os.path.abspath("cni"),
               **dict.fromkeys(["disable_cgroup", "disable_apparmor", "disable_hugetlb_controller", "restrict_oom_score_adj"], True)}
    lines = ["version = 2", 'disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]',
             '[plugins."io.containerd.grpc.v1.cri"]', *(f"{key} = {json.dumps(value)}" for key, value in runtime.items())]
    start("containerd", "--config", write("containerd.toml", "\n".join(lines)))
    wait_for("the images", lambda: run("ctr", "--namespace=k8s.io", "images", "import", folder / "images.tar"), 60)
    kubelet = write("kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock", "volumePluginDir": os.path.abspath("plugins"),
        # Changed Secrets reach the pods sooner than by default, but still later than a rolling update's first new pod starts.
        "syncFrequency": "10s",
        "clusterDNS": [HOST], "clusterDomain": "cluster.local", "resolvConf": "",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}, "authorization": {"mode": "AlwaysAllow"},
        # It has neither cgroups nor a disk of its own to manage.
        "featureGates": {"KubeletInUserNamespace": True}, "cgroupDriver": "cgroupfs", "cgroupsPerQOS": False, "enforceNodeAllocatable": [],
        "failSwapOn": False, "makeIPTablesUtilChains": False, "localStorageCapacityIsolation": False,
        "evictionHard": {"memory.available": "1Mi"}, "imageGCHighThresholdPercent": 100,
    })
    start("kubelet", f"--config={kubelet}", f"--kubeconfig={config}", f"--node-ip={HOST}")
    start("kube-proxy", f"--kubeconfig={config}", "--proxy-mode=nftables", f"--cluster-cidr={PODS}",
          "--feature-gates=KubeletInUserNamespace=true", "--conntrack-max-per-core=0",
          "--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0")


def create_volumes() -> None:
    """Each volume is used once: a deleted claim does not get its data back."""
    # The scheduler binds the claims, as with most providers. Before Kubernetes 1.35, it can miss that another controller has bound one,
    # and then leaves the pod Pending for five minutes: https://github.com/kubernetes/kubernetes/issues/93552
    storage_class = {
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "kubernetes.io/no-provisioner",
        "metadata": {"name": "lab", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "volumeBindingMode": "WaitForFirstConsumer", "allowVolumeExpansion": True,
    }
    volumes = []
    for number in range(VOLUMES):
        path = Path(f"volumes/{number}").absolute()
        path.mkdir(parents=True)
        path.chmod(0o777)
        spec = {"capacity": {"storage": "8Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "lab", "hostPath": {"path": str(path)}}
        volumes.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"volume-{number}"}, "spec": spec})
    run("kubectl", "create", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": [storage_class, *volumes]}))


def start_cluster(folder: Path) -> None:
    tools = [f"{folder}/tools/{path}" for path in ["forge/bin", "debian/usr/bin", "debian/usr/sbin"]]
    os.environ.update(PATH=":".join(["/usr/sbin:/usr/bin", *tools]), HOME=os.getcwd())
    prepare_host()
    start_worker(folder, start_control_plane())
    create_volumes()
    wait_for("the kubelet", lambda: run("kubectl", "wait", "--for=condition=Ready", "node/lab"))
    wait_for("the service account", lambda: run("kubectl", "get", "serviceaccount", "default"))
