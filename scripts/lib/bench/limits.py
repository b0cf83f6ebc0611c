"""Measures the memory that a connection and a subscriber need."""

from scene import Cost, side_by_side
from servers.resp import Connection

CONNECTIONS = 2_000


def measure(planes, given, results):
    count = given.scaled(CONNECTIONS)
    with side_by_side(planes, 1) as scenes:
        for scene in scenes:
            found, cost, port = results[scene.plane.name], Cost(scene.plane.processes[0]), scene.plane.ports[0]
            for name, words in [("connection", ["PING"]), ("subscriber", ["SUBSCRIBE", "+switch-master"])]:
                before = cost.memory_mib()
                sockets = [connected(port, words) for _ in range(count)]
                found[f"KiB of a {name}"] = round((cost.memory_mib() - before) * 1024 / count, 2)
                for one in sockets:
                    one.close()


def connected(port, words):
    """Opens a connection, and waits for the reply to one request."""
    connection = Connection(port, 30)
    connection.call(*words)
    return connection
