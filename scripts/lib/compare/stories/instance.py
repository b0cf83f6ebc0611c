"""A redis-server with a configuration file, which a story can kill, pause and restart."""

import contextlib
import os
import shutil
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from servers.processes import LOCALHOST, Host, Redis, Workspace, wait_until
from servers.resp import ReplyError, call

NO_PERSISTENCE = ('save ""',)
RDB = ("save 3600 1",)
AOF = ('save ""', "appendonly yes")
# During a slow load, the server replies to its clients after this many bytes. Redis accepts no less.
LOADING_REPLY_BYTES = 1024


class Instance(Redis):
    """Uses the defaults of Redis except for `config`. With `static_config`, a restart discards CONFIG REWRITE, as in a container."""

    def __init__(self, workspace: Workspace, config: Sequence[str], static_config: bool, host: Host = LOCALHOST) -> None:
        self.config, self.static_config = list(config), static_config
        super().__init__(workspace, host=host)

    def config_file(self) -> Path:
        return self.folder / "redis.conf"

    def prepare(self) -> list[object]:
        file = self.config_file()
        if self.static_config or not file.exists():
            self.folder.mkdir(exist_ok=True)
            file.write_text("\n".join([f"port {self.port}", f"bind {self.host.address}", f'dir "{self.folder}"', *self.config, ""]))
        return [self.program, file]

    def start(self) -> None:
        super().start()
        self.paused = False
        wait_until(f"redis {self.port} replies", 20, self.replies)

    def start_loading(self, key_delay_s: float) -> None:
        """Starts the server with a pause after each key that it loads, and does not wait for it."""
        slow = ["--key-load-delay", round(key_delay_s * 1e6), "--loading-process-events-interval-bytes", LOADING_REPLY_BYTES]
        self.process = self.workspace.start(self.name, [*self.host.launcher, *map(str, [*self.prepare(), *slow])])
        self.paused = False

    def kill(self) -> None:
        self._signal(signal.SIGKILL)
        self.process.child.wait()

    def shut_down(self) -> None:
        """Stops the server gracefully, so that it saves its data."""
        self.process.signal(signal.SIGTERM)
        wait_until(f"redis {self.port} exits", 30, lambda: not self.process.running())

    def pause(self) -> None:
        """Makes the server hang: nothing replies, but its connections stay open and its kernel acknowledges packets."""
        self._signal(signal.SIGSTOP)
        self.paused = True

    def resume(self) -> None:
        self._signal(signal.SIGCONT)
        self.paused = False

    def erase_disk(self) -> None:
        shutil.rmtree(self.folder)

    def _signal(self, number: int) -> None:
        """Signals the server and the child process that writes its snapshot."""
        if self.process.running():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.child.pid, number)

    def is_up(self) -> bool:
        return self.process.running() and not self.paused

    def call(self, *words: object) -> Any:
        reply = call(self.port, *words, timeout=10, host=self.host.address)
        if isinstance(reply, ReplyError):
            raise RuntimeError(f"redis {self.port}: {words[0]}: {reply}")
        return reply

    def fill(self, prefix: str, count: int, value_bytes: int = 10) -> None:
        """Writes the keys `prefix:0` to `prefix:count-1`."""
        for start in range(0, count, 100):
            numbers = range(start, min(start + 100, count))
            self.call("MSET", *(word for number in numbers for word in (f"{prefix}:{number}", "x" * value_bytes)))

    def delete(self, prefix: str, count: int) -> None:
        self.call("DEL", *(f"{prefix}:{number}" for number in range(count)))
