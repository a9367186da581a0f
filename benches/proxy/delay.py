"""Delays the packets between network namespaces, also on kernels without netem.

Usage: delay.py MICROSECONDS NAMESPACE=ADDRESS...

Each namespace gets a TUN device, and routes to the other addresses through it. The devices and their
routes disappear when this program ends.
"""

import collections
import fcntl
import os
import select
import socket
import struct
import subprocess
import sys
import time

TUNSETIFF = 0x400454CA
IFF_TUN_WITHOUT_HEADER = 0x1001
MAX_PACKET = 65536
# Where an IPv4 packet has its destination.
DESTINATION = slice(16, 20)


def ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True)


def open_device(namespace: str, address: str, others: list[str]) -> int:
    name = f"delay-{namespace}"
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_WITHOUT_HEADER))
    ip("link", "set", name, "netns", namespace)
    ip("-n", namespace, "link", "set", name, "up")
    for other in others:
        ip("-n", namespace, "route", "add", other, "dev", name, "src", address)
    return device


def forward(devices: dict[bytes, int], delay: float) -> None:
    queue: collections.deque[tuple[float, bytes]] = collections.deque()
    while True:
        timeout = max(queue[0][0] - time.monotonic(), 0) if queue else None
        readable, _, _ = select.select(list(devices.values()), [], [], timeout)
        now = time.monotonic()
        queue.extend((now + delay, os.read(device, MAX_PACKET)) for device in readable)
        while queue and queue[0][0] <= now:
            _, packet = queue.popleft()
            if packet[DESTINATION] in devices:
                os.write(devices[packet[DESTINATION]], packet)


def main() -> None:
    nodes = dict(argument.split("=") for argument in sys.argv[2:])
    devices = {
        socket.inet_aton(address): open_device(namespace, address, [it for it in nodes.values() if it != address])
        for namespace, address in nodes.items()
    }
    print("ready", flush=True)
    forward(devices, int(sys.argv[1]) / 1e6)


if __name__ == "__main__":
    main()
