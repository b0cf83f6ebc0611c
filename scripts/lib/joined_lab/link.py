"""Sites with a network namespace each, and a process that carries the packets between them."""

import collections
import contextlib
import ctypes
import fcntl
import multiprocessing
import os
import random
import select
import socket
import struct
import subprocess
import time
from collections.abc import Iterator

BJ, NJ, WITNESS = SITES = ("10.1.0.1", "10.9.0.1", "10.5.0.1")
ONE_WAY_S = 0.015
CLONE_NEWNET, TUNSETIFF, IFF_TUN_NO_PI = 0x40000000, 0x400454CA, 0x1001
LIBC = ctypes.CDLL(None, use_errno=True)


class Link:
    def __init__(self, loss: float) -> None:
        self.spaces: dict[str, int] = {}
        self.devices: dict[bytes, int] = {}
        self.is_cut = multiprocessing.RawValue("b", 0)
        for site in SITES:
            if LIBC.unshare(CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "cannot create a network namespace")
            self.spaces[site] = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"wan", IFF_TUN_NO_PI))
            self.devices[socket.inet_aton(site)] = device
            setup = f"link set lo up\naddress add {site}/8 dev wan\nlink set wan txqueuelen 10000 up\n"
            subprocess.run(["ip", "-batch", "-"], input=setup, text=True, check=True)
        self.carrier = multiprocessing.Process(target=self._carry, args=(loss,), daemon=True)
        self.carrier.start()

    def enter(self, site: str) -> None:
        """Puts this thread's new sockets and processes into a site."""
        if LIBC.setns(self.spaces[site], CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"cannot enter {site}")

    @contextlib.contextmanager
    def cut(self) -> Iterator[None]:
        """Drops the packets between the regions. Both still reach the witness."""
        self.is_cut.value = 1
        yield
        self.is_cut.value = 0

    def _carry(self, loss: float) -> None:
        os.nice(-10)
        witness = socket.inet_aton(WITNESS)
        under_way: collections.deque[tuple[float, int, bytes]] = collections.deque()
        while True:
            pause = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
            readable = select.select(self.devices.values(), [], [], pause)[0]
            now = time.monotonic()
            for device in readable:
                with contextlib.suppress(BlockingIOError):
                    while packet := os.read(device, 2048):
                        source, target = packet[12:16], packet[16:20]
                        is_blocked = self.is_cut.value and witness not in (source, target)
                        if target in self.devices and not is_blocked and random.random() >= loss:
                            under_way.append((now + ONE_WAY_S, self.devices[target], packet))
            while under_way and under_way[0][0] <= now:
                os.write(*under_way.popleft()[1:])
