"""Three machines that boot systemd, and a workstation on their network."""

import logging
import os
import shutil
import signal
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from .checks import PATIENCE_SECONDS, expect, wait_until
from .page import PASSWORD

SWITCH = "switch"
IMAGE = Path("/run/image")
UNPACKED_PACKAGE = Path("/run/package")
CGROUPS = Path("/sys/fs/cgroup")
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
# The exit code with which systemd-nspawn asks to be started again.
REBOOT_CODE = 133


def run(*words: str | Path) -> None:
    subprocess.run(words, check=True)


def prepare_namespaces(image: Path, packages: Path) -> None:
    """Creates the network, and unpacks the files that all scenes share."""
    expect(os.getppid() == 1, "the lab needs namespaces of its own: start it with scripts/lib/machines")
    run("mount", "--types=tmpfs", "lab", "/run")
    # The kernel refuses to mount cgroup2 directly on itself.
    run("mount", "--types=tmpfs", "lab", CGROUPS)
    run("mount", "--types=cgroup2", "lab", CGROUPS)
    run("ip", "link", "set", "lo", "up")
    # Without a fixed hardware address, a bridge changes its own whenever a machine comes or goes.
    run("ip", "link", "add", SWITCH, "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", "10.0.0.100/24", "dev", SWITCH)
    IMAGE.mkdir()
    run("tar", "--extract", "--numeric-owner", "--file", image, "--directory", IMAGE)
    run("systemctl", "--quiet", f"--root={IMAGE}", "enable", "systemd-networkd")
    run("systemctl", "--quiet", f"--root={IMAGE}", "disable", "redis-sentinel")
    run("systemctl", "--quiet", f"--root={IMAGE}", "mask", "console-getty", "apt-daily.timer", "apt-daily-upgrade.timer")
    run("dpkg-deb", "--extract", next(packages.glob("current/*.deb")), UNPACKED_PACKAGE)


@dataclass
class Result:
    code: int
    output: str


class Host:
    """A place where commands are typed."""

    name: str

    def login(self) -> list[str]:
        """Returns the words that run a program on this host."""
        raise NotImplementedError

    def attempt(self, commands: str, stdin: str = "") -> Result:
        """Runs commands in the home directory, up to the first that fails."""
        logging.info("%s$ %s", self.name, commands.strip())
        words = [*self.login(), "bash", "-ec", f"cd\n{commands}"]
        done = subprocess.run(words, input=stdin, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=2 * PATIENCE_SECONDS)
        logging.info("exit code %d\n%s", done.returncode, done.stdout)
        return Result(done.returncode, done.stdout.strip())

    def type(self, commands: str, stdin: str = "") -> str:
        """Runs commands that must succeed, and returns their output."""
        result = self.attempt(commands, stdin)
        expect(result.code == 0, f"{self.name}: `{commands.strip()}` exited with {result.code}: {result.output}")
        return result.output

    def wait_for(self, command: str, wanted: str) -> None:
        wait_until(f"`{command}` prints {wanted!r} on {self.name}", lambda: wanted in self.attempt(command).output)

    def write(self, path: str, text: str, mode: str = "644") -> None:
        self.type(f"install -D -m {mode} /dev/null {path}; cat >{path}", text)

    def copy_secret(self, path: str, target: "Host", target_path: str) -> None:
        target.write(target_path, self.type(f"cat {path}") + "\n", mode="600")


class Workstation(Host):
    """The host of the operator and the application. It never fails, and has no systemd."""

    name = "workstation"

    def __init__(self, home: Path) -> None:
        self.home = home

    def login(self) -> list[str]:
        return ["env", "-i", f"HOME={self.home}", f"PATH={UNPACKED_PACKAGE}/usr/bin:{PATH}"]

    @contextmanager
    def haproxy(self, config: str) -> Iterator[None]:
        self.write("haproxy.cfg", config)
        self.type("haproxy -c -f haproxy.cfg")
        with subprocess.Popen(["haproxy", "-q", "-f", self.home / "haproxy.cfg"], stderr=subprocess.DEVNULL) as process:
            try:
                yield
            finally:
                process.kill()


class Machine(Host):
    def __init__(self, number: int, folder: Path, packages: Path) -> None:
        self.number = number
        self.name = f"host-{number}"
        self.address = f"10.0.0.{number}"
        self.dns_name = f"redis-{number}.example"
        self.disk = folder / self.name
        self._packages = packages
        self._port = f"ve-{self.name}"
        self._container: subprocess.Popen[bytes] | None = None
        own_cgroup = Path("/proc/self/cgroup").read_text().split("0::/")[1].strip()
        self._cgroup = CGROUPS / own_cgroup / f"cfgserver-{uuid.uuid4().hex}"
        self._create_disk()

    def _create_disk(self) -> None:
        upper = self.disk.with_suffix(".upper")
        work = self.disk.with_suffix(".work")
        for folder in (self.disk, upper, work):
            folder.mkdir()
        run("mount", "--types=overlay", f"--options=lowerdir={IMAGE},upperdir={upper},workdir={work}", self.name, self.disk)
        files = {
            "hostname": self.name,
            "machine-id": uuid.uuid4().hex,
            "hosts": f"127.0.0.1 localhost\n127.0.1.1 {self.name}",
            "resolv.conf": "",
            "systemd/network/00-lab.network": f"[Match]\nName=host0\n[Network]\nAddress={self.address}/24\nLinkLocalAddressing=no",
        }
        for name, text in files.items():
            (self.disk / "etc" / name).write_text(text + "\n")

    def _systemd_pid(self) -> int | None:
        processes = self._cgroup / "payload/init.scope/cgroup.procs"
        if not processes.exists():
            return None
        return min(map(int, processes.read_text().split()), default=None)

    def login(self) -> list[str]:
        pid = self._systemd_pid()
        expect(pid, f"{self.name} is off")
        return ["nsenter", f"--target={pid}", "--all", "env", "-i", "HOME=/root", "USER=root", f"PATH={PATH}"]

    def power_on(self) -> None:
        """Starts the boot. The machine has no address until it is plugged in."""
        self._cgroup.mkdir()
        in_cgroup = ["sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', str(self._cgroup)]
        options = ["--quiet", "--boot", "--keep-unit", "--register=no", "--network-veth", "--console=read-only", "--resolv-conf=off", "--link-journal=no"]
        folders = [f"--directory={self.disk}", f"--bind-ro={self._packages}:/srv/packages"]
        console = self.disk.with_suffix(".console")
        with console.open("w") as output:
            container = subprocess.Popen([*in_cgroup, "systemd-nspawn", *options, *folders], stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self._container = container
        wait_until(f"systemd runs on {self.name}", lambda: self._systemd_pid() or container.poll() is not None)
        expect(container.poll() is None, f"{self.name} does not boot: {console.read_text(errors='replace')}")

    def plug_in(self) -> None:
        run("ip", "link", "set", self._port, "master", SWITCH, "up")

    def unplug(self) -> None:
        """Drops all packets from now on, without the machine noticing."""
        run("ip", "link", "set", self._port, "nomaster")

    def power_off(self) -> None:
        """Kills all processes. Unplug the machine first, or its peers see their connections close."""
        if pid := self._systemd_pid():
            os.kill(pid, signal.SIGKILL)
        self._wait_until_off()

    def _wait_until_off(self) -> int | None:
        if self._container is None:
            return None
        code = self._container.wait(PATIENCE_SECONDS)
        self._container = None
        wait_until(f"{self.name} has no process", lambda: "populated 0" in (self._cgroup / "cgroup.events").read_text())
        for folder, _, _ in os.walk(self._cgroup, topdown=False):
            os.rmdir(folder)
        return code

    def reboot(self) -> None:
        # The shutdown may kill the command before it exits.
        self.attempt("systemctl reboot")
        expect(self._wait_until_off() == REBOOT_CODE, f"{self.name} did not reboot")
        boot([self])

    def unit_property(self, unit: str, name: str) -> str:
        return self.type(f"systemctl show --value --property={name} {unit}")

    def wait_for_unit(self, unit: str, state: str) -> None:
        wait_until(f"{unit} is {state} on {self.name}", lambda: self.attempt(f"systemctl is-active {unit}").output == state)

    def journal(self, *options: str) -> str:
        """Reads the journal of all boots, also while the machine is off."""
        return subprocess.check_output(["journalctl", "--quiet", f"--directory={self.disk}/var/log/journal", *options], text=True)


def boot(machines: list[Machine]) -> None:
    for machine in machines:
        machine.power_on()
        machine.plug_in()
    for machine in machines:
        machine.wait_for_unit("multi-user.target", "active")


def cut_power(machines: list[Machine]) -> None:
    for machine in machines:
        machine.unplug()
    for machine in machines:
        machine.power_off()


@dataclass
class Lab:
    machines: list[Machine]
    workstation: Workstation
    redis_password: str = PASSWORD
    # The user and the password with which applications log in to the nodes, once they must.
    node_login: tuple[str, ...] = ()
    # The ports that clients reach with TLS, with the certificates in the workstation's home directory.
    tls_ports: set[int] = field(default_factory=set)

    @property
    def first(self) -> Machine:
        return self.machines[0]


@contextmanager
def new_lab(packages: Path) -> Iterator[Lab]:
    """Creates machines that are off, and deletes them afterwards."""
    with ExitStack() as cleanup:
        folder = Path(tempfile.mkdtemp(dir="/run"))
        cleanup.callback(shutil.rmtree, folder)
        machines = [Machine(number, folder, packages) for number in (1, 2, 3)]
        for machine in machines:
            cleanup.callback(run, "umount", machine.disk)
            cleanup.callback(machine.power_off)
        yield Lab(machines, Workstation(folder))
