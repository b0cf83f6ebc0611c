"""Regions: one network namespace each, with a network of addresses, all of them in the region itself."""

import contextlib
import ctypes

from servers.processes import Host, execute

# The first two bytes of the addresses of a region.
NETWORKS = {"bj": "10.1", "nj": "10.2"}
# The device of a region whose packets go to the other one.
DEVICE = "link"
CLONE_NEWNET = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)


def make():
    """Makes the namespaces. Their names are on a file system that only this process and its children see."""
    execute("mount", "-t", "tmpfs", "tmpfs", "/run")
    for region, network in NETWORKS.items():
        execute("ip", "netns", "add", region)
        execute("ip", "-n", region, "link", "set", "lo", "up")
        # Each address of the network is one of this region, without being listed.
        execute("ip", "-n", region, "route", "add", "local", f"{network}.0.0/16", "dev", "lo")


def join(region, other):
    """Sends what is for the other region to the device."""
    execute("ip", "-n", region, "addr", "add", f"{NETWORKS[region]}.255.1/32", "dev", DEVICE)
    execute("ip", "-n", region, "link", "set", "dev", DEVICE, "txqueuelen", "20000", "up")
    execute("ip", "-n", region, "route", "add", f"{NETWORKS[other]}.0.0/16", "dev", DEVICE)


def region_of(address):
    """The region of an address."""
    return next(region for region, network in NETWORKS.items() if address.startswith(network + "."))


def command(region, *words):
    """The words that run a program in a region, as the same process."""
    return ["nsenter", f"--net=/run/netns/{region}", *words]


def host(region: str, suffix: str) -> Host:
    """The host of a region whose address ends with these two bytes."""
    return Host(f"{NETWORKS[region]}.{suffix}", command(region), lambda: inside(region))


def enter(region):
    """Moves this thread to a region. Sockets stay where they were made."""
    with open(f"/run/netns/{region}", encoding="ascii") as namespace:
        move(namespace)


def move(namespace):
    if LIBC.setns(namespace.fileno(), CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns")


@contextlib.contextmanager
def inside(region):
    """Makes the sockets and devices of a `with` block in a region."""
    with open("/proc/thread-self/ns/net", encoding="ascii") as before:
        enter(region)
        try:
            yield
        finally:
            move(before)
