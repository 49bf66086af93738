"""Delays and drops the packets of a TUN device, because not every kernel has netem.

    long_distance.py DEVICE DELAY_IN_SECONDS SHARE_LOST

It is a process of its own, so that the threads of a check do not add to the delay.
"""

import fcntl
import os
import random
import select
import struct
import sys
import time
from collections import deque

# These are from linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
# Further packets are dropped.
QUEUE_MAX = 20_000


def relay(name: str, delay: float, loss: float) -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    queue: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
        if select.select([device], [], [], timeout)[0]:
            packet = os.read(device, 65536)
            if random.random() >= loss and len(queue) < QUEUE_MAX:
                queue.append((time.monotonic() + delay, packet))
        while queue and queue[0][0] <= time.monotonic():
            os.write(device, queue.popleft()[1])


if __name__ == "__main__":
    relay(sys.argv[1], float(sys.argv[2]), float(sys.argv[3]))
