"""Starts servers, by default on free loopback ports, and ends them by process id."""

import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from servers.resp import Closed, Connection, call, section, try_call

# Below the range that the kernel uses for outgoing connections.
PORT_LOW, PORT_HIGH = map(int, os.environ.get("CFGSERVER_TEST_PORTS", "20000-29999").split("-"))
PORT_COUNT = PORT_HIGH - PORT_LOW + 1
# A port is reserved by listening on it at this loopback address. Other programs that do the same skip the port, and
# 127.0.0.1 stays free for the server.
PORT_HOLDER = "127.77.77.77"

Value = TypeVar("Value")


def say(text: str) -> None:
    print(text, flush=True)


def poll(seconds: float, condition: Callable[[], Value], pause_s: float = 0.01, sleep: Callable[[float], None] = time.sleep) -> Value:
    """Waits until a condition is true or the time is over; returns its last value."""
    deadline = time.monotonic() + seconds
    while not (value := condition()) and time.monotonic() <= deadline:
        sleep(pause_s)
    return value


def wait_until(what: str, seconds: float, condition: Callable[[], Value]) -> Value:
    """Like `poll`, but raises an error when the time is over."""
    if value := poll(seconds, condition):
        return value
    raise TimeoutError(f"not within {seconds} s: {what}")


def execute(*words: str, script: str = "") -> None:
    """Runs a program to its end, with `script` as its input. Raises an error if it fails."""
    finished = subprocess.run(words, input=script, capture_output=True, text=True, check=False)
    if finished.returncode != 0:
        raise RuntimeError(f"{' '.join(words)}: {finished.stderr.strip()}")


@dataclass(frozen=True)
class Host:
    """The address that a server listens on, and the words in front of its command that run it there."""

    address: str
    launcher: Sequence[str] = ()
    network: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext
    """Enters the network namespace from which the address is reachable."""


LOCALHOST = Host("127.0.0.1")


class Workspace:
    """Owns a folder, ports and processes. `close`, or the end of a `with` block, ends the processes and removes the folder."""

    def __init__(self, keep_folder: bool = False) -> None:
        self.keep_folder = keep_folder
        self.folder = tempfile.mkdtemp(prefix="cfgserver-compare.")
        self.holders: list[socket.socket] = []
        self.processes: list[Process] = []
        self.next_port = random.randrange(PORT_COUNT)

    def __enter__(self) -> "Workspace":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def write(self, name: str, text: str) -> str:
        """Writes a file in the folder; returns its path."""
        path = Path(self.folder, name)
        path.write_text(text, encoding="utf-8")
        return str(path)

    def port(self):
        for _ in range(PORT_COUNT):
            self.next_port = (self.next_port + 1) % PORT_COUNT
            port = PORT_LOW + self.next_port
            holder = socket.socket()
            try:
                holder.bind((PORT_HOLDER, port))
                holder.listen()
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
            except OSError:
                holder.close()
                continue
            self.holders.append(holder)
            return port
        raise RuntimeError("no free port on 127.0.0.1")

    def start(self, name, words, last_signal=signal.SIGKILL):
        """Starts a process. `last_signal` ends it: SIGTERM for a process that must end its own children."""
        path = os.path.join(self.folder, name + ".log")
        with open(path, "ab") as log:
            process = Process(subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                               start_new_session=True, cwd=self.folder), path, last_signal)
        self.processes.append(process)
        return process

    def forget_ended(self):
        self.processes = [process for process in self.processes if process.running()]

    def close(self):
        for process in self.processes:
            process.kill()
        for holder in self.holders:
            holder.close()
        if not self.keep_folder:
            shutil.rmtree(self.folder, ignore_errors=True)


class Process:
    """A child process."""

    def __init__(self, child, log, last_signal):
        self.child = child
        self.log = log
        self.last_signal = last_signal

    def running(self):
        return self.child.poll() is None

    def last_line(self):
        """The last line of its log, for error messages: the log itself is removed at the end."""
        with open(self.log, encoding="utf-8", errors="replace") as log:
            lines = log.read().strip().splitlines()
        return lines[-1] if lines else "no output"

    def signal(self, number):
        if self.running():
            os.kill(self.child.pid, number)

    def kill(self):
        self.signal(self.last_signal)
        self.child.wait()


class Server:
    """A process that speaks RESP. Its folder and its log have its name."""

    def __init__(self, workspace: Workspace, name: str, host: Host, port: int) -> None:
        self.workspace, self.name, self.host, self.port = workspace, name, host, port
        self.folder = Path(workspace.folder, name)
        self.start()

    def prepare(self) -> list[object]:
        """Creates the files that a start needs; returns the command."""
        raise NotImplementedError

    def start(self) -> None:
        """Starts the server, also again after its end."""
        self.process = self.workspace.start(self.name, [*self.host.launcher, *map(str, self.prepare())])

    def address(self) -> str:
        return f"{self.host.address}:{self.port}"

    def try_call(self, *words: object) -> Any:
        with self.host.network():
            return try_call(self.port, *words, host=self.host.address)

    def info(self, name: str) -> dict[str, str]:
        """A section of INFO; empty if the server does not reply."""
        return section(self.try_call("INFO", name))

    def replies(self) -> bool:
        return self.try_call("PING") == "PONG"


class Redis(Server):
    """A redis-server without persistence. Servers on different hosts can be given the same `port`."""

    program = "redis-server"

    def __init__(self, workspace: Workspace, primary: Server | None = None, options: Sequence[object] = (), host: Host = LOCALHOST,
                 port: int | None = None) -> None:
        self.options = [*options, "--replicaof", primary.host.address, primary.port] if primary else options
        prefix = f"redis-{host.address}" if port else "redis"
        port = port or workspace.port()
        super().__init__(workspace, f"{prefix}-{port}", host, port)

    def prepare(self) -> list[object]:
        self.folder.mkdir(exist_ok=True)
        announce = [] if self.host == LOCALHOST else ["--replica-announce-ip", self.host.address]
        return [self.program, "--port", self.port, "--bind", self.host.address, "--dir", self.folder, "--save", "", "--appendonly", "no",
                "--repl-diskless-sync-delay", 0, *announce, *self.options]

    def remove_dump(self) -> None:
        """Removes the file of a full resync, which would restore old data at a restart."""
        (self.folder / "dump.rdb").unlink(missing_ok=True)

    def is_primary(self) -> bool:
        return self.info("replication").get("role") == "master"

    def follows(self, port: int, address: str | None = None) -> bool:
        info = self.info("replication")
        return info.get("master_port") == str(port) and address in (None, info.get("master_host")) and info.get("master_link_status") == "up"

    def replicates_from(self, primary: Server) -> bool:
        return self.follows(primary.port, primary.host.address)


class Group:
    """A named group of a primary and its replicas."""

    def __init__(self, workspace, name, replicas, options=()):
        self.name = name
        self.primary = Redis(workspace, options=options)
        wait_until(f"redis {self.primary.port} replies", 10, self.primary.replies)
        self.replicas = []
        self.add_replicas(workspace, replicas, options)

    def add_replicas(self, workspace, count, options=()):
        self.replicas += [Redis(workspace, self.primary, options) for _ in range(count)]

    def wait_in_sync(self, seconds=20):
        for replica in self.replicas:
            wait_until(f"redis {replica.port} is in sync", seconds, lambda: replica.follows(self.primary.port))
        # Both systems promote only replicas that have received data.
        call(self.primary.port, "SET", "born", self.name)
        for replica in self.replicas:
            wait_until(f"redis {replica.port} has the first key", 20,
                       lambda: try_call(replica.port, "GET", "born") == self.name)

    def close(self):
        for redis in [self.primary, *self.replicas]:
            redis.process.signal(signal.SIGCONT)
            redis.process.kill()


def keys_missing(port, keys):
    """Counts the keys that a server does not have."""
    connection = Connection(port, 10.0)
    missing = 0
    for start in range(0, len(keys), 500):
        part = keys[start : start + 500]
        found = connection.call("EXISTS", *part)
        if isinstance(found, str):
            raise Closed(found)
        missing += len(part) - found
    connection.close()
    return missing


def status_number(folder: str, name: str) -> int:
    """Returns a figure of the process or thread with this folder in /proc."""
    with open(f"{folder}/status", encoding="ascii") as file:
        return next(int(line.split()[1]) for line in file if line.startswith(f"{name}:"))


class Cost:
    """Resources that a process uses."""

    def __init__(self, process):
        self.pid = process.child.pid

    def cpu_s(self) -> float:
        # The id of the process's CPU clock, as clock_getcpuclockid(3) computes it on Linux. /proc counts only hundredths.
        return time.clock_gettime(~self.pid << 3 | 2)

    def memory_mib(self) -> float:
        return status_number(f"/proc/{self.pid}", "VmRSS") / 1024

    def anonymous_mib(self) -> float:
        """Resident memory without the pages of the program and its libraries."""
        return status_number(f"/proc/{self.pid}", "RssAnon") / 1024

    def most_memory_mib(self) -> float:
        return status_number(f"/proc/{self.pid}", "VmHWM") / 1024

    def wake_ups(self) -> int:
        """How often the present threads have gone to sleep."""
        total = 0
        for thread in os.listdir(f"/proc/{self.pid}/task"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                total += status_number(f"/proc/{self.pid}/task/{thread}", "voluntary_ctxt_switches")
        return total

    def descriptors(self):
        return len(os.listdir(f"/proc/{self.pid}/fd"))
