"""Records when nodes publish a switch and when replicas become primaries, in one loop with one clock."""

import select
import time

from servers.resp import Closed, Connection


class Watch:
    """Subscribes to nodes, and polls the role of candidates."""

    ROLE_PAUSE_SECONDS = 0.001

    def __init__(self, node_ports, candidate_ports):
        self.nodes = {}
        for port in node_ports:
            connection = Connection(port)
            connection.send("SUBSCRIBE", "+switch-master")
            while not connection.receive():
                pass
            self.nodes[connection.fileno()] = (port, connection)
        # (group, node port) -> time of the event, port of the new primary
        self.switches = {}
        self.candidates = {port: Candidate(port) for port in candidate_ports}

    def run(self, done, seconds):
        """Records events until `done` returns true; returns whether that was in time."""
        poll = select.poll()
        for number in self.nodes:
            poll.register(number, select.POLLIN)
        deadline = time.monotonic() + seconds
        while not done(self):
            if time.monotonic() > deadline:
                return False
            pause_ms = 1 if self.candidates else 20
            for number, _ in poll.poll(pause_ms):
                at = time.monotonic()
                port, connection = self.nodes[number]
                try:
                    messages = connection.receive()
                except Closed:
                    poll.unregister(number)
                    continue
                for message in messages:
                    self.take(port, message, at)
            for candidate in self.candidates.values():
                candidate.poll_role()
        return True

    def take(self, port, message, at):
        if message[0] != "message":
            return
        group, _, _, _, new_port = message[2].split(" ")
        self.switches.setdefault((group, port), (at, int(new_port)))

    def times(self, group):
        """When each node published the switch of a group, unsorted."""
        return [at for (name, _), (at, _) in self.switches.items() if name == group]

    def first(self, group):
        return min(self.times(group), default=None)

    def last(self, group):
        return max(self.times(group), default=None)

    def new_port(self, group):
        return next(port for (name, _), (_, port) in self.switches.items() if name == group)

    def announced_early(self, group):
        """Whether the new primary still reported to be a replica after the first event."""
        candidate = self.candidates[self.new_port(group)]
        return candidate.last_replica_sent is not None and candidate.last_replica_sent > self.first(group)

    def close(self):
        for _, connection in self.nodes.values():
            connection.close()
        for candidate in self.candidates.values():
            candidate.close()


class Candidate:
    """Polls the role of one instance. Reconnects, because a promotion closes the connections."""

    def __init__(self, port):
        self.port = port
        self.connection = None
        self.first_master = None
        self.last_replica_sent = None

    def poll_role(self):
        if self.first_master is not None:
            return
        sent = time.monotonic()
        try:
            if self.connection is None:
                self.connection = Connection(self.port, 1.0)
            role = self.connection.call("ROLE")[0]
        except Closed:
            self.connection = None
            return
        if role == "master":
            self.first_master = time.monotonic()
        else:
            self.last_replica_sent = sent

    def close(self):
        if self.connection:
            self.connection.close()
