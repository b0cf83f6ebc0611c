"""Pretend hosts on loopback addresses, and the cuts between them. Only for a process with a new network namespace."""

import socket
from collections.abc import Collection, Iterable

from servers.processes import Host, execute

FIRST_USER_ID = 40_000
# The servers keep root's access to files, so that they can run from any folder and rewrite their configuration.
KEEP_FILE_ACCESS = ("--securebits=+no_setuid_fixup", "--inh-caps=+dac_override", "--ambient-caps=+dac_override")
# Packets are dropped on arrival. A drop on output would report an error to the sender, which a real partition does not.
RULES = """
table ip partitions {
    set cuts { type ipv4_addr . ipv4_addr; }
    chain arrival { type filter hook input priority 0; ip saddr . ip daddr @cuts drop; }
}
"""
HEAL = "flush set ip partitions cuts\n"
# No server listens on this port, so a reachable host refuses at once.
CLOSED_PORT = 1
SILENCE_S = 0.2

Link = tuple[int, int]


def make_host(number: int) -> Host:
    """Gives a host a user id, and a route that makes the host's address the source of that user's connections."""
    address, user = f"127.10.0.{number}", FIRST_USER_ID + number
    execute("ip", "route", "add", "local", "127.0.0.0/8", "dev", "lo", "src", address, "table", str(user))
    execute("ip", "rule", "add", "priority", "1", "uidrange", f"{user}-{user}", "table", str(user))
    return Host(address, ("setpriv", f"--reuid={user}", *KEEP_FILE_ACCESS, "--"))


class Network:
    """The harness itself connects from 127.0.0.1, which is never cut off."""

    def __init__(self, host_count: int) -> None:
        execute("ip", "link", "set", "lo", "up")
        # The kernel's own rule for local addresses must come after those of the hosts.
        execute("ip", "rule", "add", "priority", "2", "table", "local")
        execute("ip", "rule", "del", "priority", "0")
        execute("nft", "-f", "-", script=RULES)
        self.hosts = {number: make_host(number) for number in range(1, host_count + 1)}

    def partition(self, side: Collection[int]) -> None:
        """Separates these hosts from all others, in place of the earlier cuts."""
        links = [(inner, outer) for inner in side for outer in self.hosts if outer not in side]
        execute("nft", "-f", "-", script=HEAL + self._cut_command(links))

    def isolate(self, hosts: Collection[int]) -> None:
        """Separates each of these hosts from every other host, in place of the earlier cuts."""
        links = [(one, other) for one in hosts for other in self.hosts if other != one]
        execute("nft", "-f", "-", script=HEAL + self._cut_command(links))

    def expect_silence(self, link: Link) -> None:
        """Raises an error unless the packets between two hosts are dropped."""
        source, target = (self.hosts[number].address for number in link)
        try:
            socket.create_connection((target, CLOSED_PORT), SILENCE_S, (source, 0)).close()
        except TimeoutError:
            return
        except ConnectionRefusedError:
            pass
        raise RuntimeError(f"{target} still replies to {source}")

    def cut(self, link: Link) -> None:
        """Separates two hosts, in addition to the earlier cuts."""
        execute("nft", "-f", "-", script=self._cut_command([link]))

    def heal(self) -> None:
        execute("nft", "-f", "-", script=HEAL)

    def _cut_command(self, links: Iterable[Link]) -> str:
        pairs = [(self.hosts[one].address, self.hosts[other].address) for one, other in links]
        elements = ", ".join(f"{one} . {other}, {other} . {one}" for one, other in pairs)
        return f"add element ip partitions cuts {{ {elements} }}\n"
