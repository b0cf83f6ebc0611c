"""Starts servers on free loopback ports, and ends them by process id."""

import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass

from resp import Closed, call, section, try_call

# Below the range that the kernel uses for outgoing connections.
PORT_LOW, PORT_HIGH = map(int, os.environ.get("CFGSERVER_TEST_PORTS", "20000-29999").split("-"))
PORT_COUNT = PORT_HIGH - PORT_LOW + 1
# A port is reserved by listening on it at this loopback address. Other programs that do the same skip the port, and
# 127.0.0.1 stays free for the server.
PORT_HOLDER = "127.77.77.77"


def wait_until(what, seconds, condition):
    """Waits until a condition is true; returns its value."""
    deadline = time.monotonic() + seconds
    while True:
        value = condition()
        if value:
            return value
        if time.monotonic() > deadline:
            raise TimeoutError(f"not within {seconds} s: {what}")
        time.sleep(0.01)


@dataclass(frozen=True)
class Host:
    """The address that a server listens on, and the words in front of its command that run it there."""

    address: str
    launcher: Sequence[str] = ()


LOCALHOST = Host("127.0.0.1")


class Workspace:
    """Owns a folder, ports and processes. `close` ends the processes and removes the folder."""

    def __init__(self):
        self.folder = tempfile.mkdtemp(prefix="cfgserver-compare.")
        self.holders = []
        self.processes = []
        self.next_port = random.randrange(PORT_COUNT)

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

    def close(self, keep_folder=False):
        for process in self.processes:
            process.kill()
        for holder in self.holders:
            holder.close()
        if not keep_folder:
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


class Redis:
    """A redis-server without persistence."""

    program = "redis-server"
    host = LOCALHOST

    def __init__(self, workspace, follow=None, options=()):
        self.port = workspace.port()
        self.folder = os.path.join(workspace.folder, f"redis-{self.port}")
        os.makedirs(self.folder)
        self.words = [self.program, "--port", str(self.port), "--bind", "127.0.0.1", "--dir", self.folder,
                      "--save", "", "--appendonly", "no", "--repl-diskless-sync-delay", "0", *options]
        if follow:
            self.words += ["--replicaof", "127.0.0.1", str(follow)]
        self.start(workspace)

    def start(self, workspace):
        """Starts the server, also again after its end. It has no data then."""
        self.process = workspace.start(f"redis-{self.port}", self.words)

    def replies(self):
        return try_call(self.port, "PING") == "PONG"

    def follows(self, port):
        info = section(try_call(self.port, "INFO", "replication"))
        return info.get("master_port") == str(port) and info.get("master_link_status") == "up"


class Group:
    """A named group of a primary and its replicas."""

    def __init__(self, workspace, name, replicas, options=()):
        self.name = name
        self.primary = Redis(workspace, options=options)
        wait_until(f"redis {self.primary.port} replies", 10, self.primary.replies)
        self.replicas = []
        self.add_replicas(workspace, replicas, options)

    def add_replicas(self, workspace, count, options=()):
        self.replicas += [Redis(workspace, self.primary.port, options) for _ in range(count)]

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
    from resp import Connection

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
