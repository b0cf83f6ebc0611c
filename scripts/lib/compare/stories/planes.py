"""Variants of the two control planes: set up as by a user who sets nothing, and an earlier cfgserver."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from servers.planes import QUORUM, Cfgserver, Sentinel, expect_ok
from servers.processes import execute


class InitCluster(Cfgserver):
    """Nodes that start from the unchanged files of `cfgserver init`, and get groups from `cfgserver group add`."""

    def start(self) -> None:
        execute(str(self.binary), "init", "--peers", ",".join(map(self.address, self.ports)), "--dir", str(self._folder()))
        super().start()

    def start_node(self, node: int) -> None:
        port = self.ports[node]
        words = [*self.hosts[port].launcher, self.binary, "serve", "--config", self._folder() / f"node-{node + 1}.toml"]
        self.processes[node] = self.workspace.start(f"node-{port}", words)

    def monitor(self, group: Any, settings: Sequence[object]) -> None:
        options = [f"--set={name}={value}" for name, value in zip(settings[::2], settings[1::2], strict=True)]
        added = self.command("group", "add", group.name, group.primary.address(), *options)
        self.workspace.write("group-add.log", added.stdout)
        if added.returncode != 0:
            raise RuntimeError(f"cfgserver group add: {' '.join(added.stdout.split())}")

    def _folder(self) -> Path:
        return Path(self.workspace.folder, "cluster")


class PlainSentinel(Sentinel):
    """Sentinels that get only `SENTINEL MONITOR` for a group without settings."""

    def monitor(self, group: Any, settings: Sequence[object]) -> None:
        if settings:
            super().monitor(group, settings)
            return
        for port in self.ports:
            expect_ok(self.call(port, "SENTINEL", "MONITOR", group.name, group.primary.host.address, group.primary.port, QUORUM))


class Earlier(Cfgserver):
    """Another cfgserver program, usually the last release. Its groups get the same settings as Sentinel's."""

    name = "earlier-cfgserver"
    binary = None


class EarlierInitCluster(InitCluster, Earlier):
    """The other program, with the files and defaults of its own `init`."""
