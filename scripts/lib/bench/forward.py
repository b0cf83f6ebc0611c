"""Measures the forwarder of `cfgserver run` beside HAProxy in TCP mode, in front of the same Redis."""

import argparse
import signal
import statistics

from lookups import rate
from servers.planes import Cfgserver
from servers.processes import LOCALHOST, Workspace, wait_until
from servers.resp import try_call

# Name, connections, pipeline depth, requests, and the size of the value.
SHAPES = [("1x1", 1, 1, 30_000, 16), ("50x1", 50, 1, 200_000, 16), ("50x16", 50, 16, 1_500_000, 16), ("50x1 16 KiB", 50, 1, 80_000, 16 << 10)]


def measure(planes: list[type], given: argparse.Namespace, results: dict[str, dict[str, object]]) -> None:
    ours = next((plane for plane in planes if issubclass(plane, Cfgserver)), None)
    if ours is None:
        return
    with Workspace() as workspace:
        plane = ours(workspace, [LOCALHOST])
        plane.start()
        redis, forwarder, haproxy = (workspace.port() for _ in range(3))
        name = f"127.0.0.1:{redis}"
        workspace.start("run", [ours.binary, "run", "group", "--port", str(plane.ports[0]), "--name", name, "--first", name,
                                "--primary-listen", f"127.0.0.1:{forwarder}", "--",
                                "redis-server", "--bind", "127.0.0.1", "--port", str(redis), "--save", ""], last_signal=signal.SIGTERM)
        workspace.write("haproxy.cfg", f"listen redis\n mode tcp\n bind 127.0.0.1:{haproxy}\n server primary {name}\n"
                        " timeout connect 1s\n timeout client 1m\n timeout server 1m\n")
        workspace.start("haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"])
        wait_until("both forward", 30, lambda: try_call(forwarder, "PING") and try_call(haproxy, "PING"))
        for shape, connections, pipeline, count, size in SHAPES:
            try_call(redis, "SET", "key", "x" * size)
            count = max(given.scaled(count), connections * pipeline)
            rates: dict[int, list[float]] = {forwarder: [], haproxy: []}
            for port in [*rates] * given.runs:
                rates[port].append(rate(port, connections, pipeline, count, "GET", "key")[0])
            ratio = statistics.median(rates[forwarder]) / statistics.median(rates[haproxy])
            results[ours.name].update({f"{shape} rate": rates[forwarder], f"{shape} rate of HAProxy": rates[haproxy], f"{shape} ratio": ratio})
