"""Forwards IPv4 frames between local machines with a delay, and loses some.

Usage: slow_link.py DELAY_MS LOSS_PERCENT ADDRESS=IFINDEX...

Each index is that of a machine's port on the bridge, which must drop these frames itself. This
needs no netem. It prints a line when it listens, and ends when its standard input does.
"""

import random
import select
import socket
import sys
import time
from collections import deque

ETH_P_ALL = 3
SOL_PACKET = 263
# Frames come with a header that keeps their offloads: most have no checksum yet.
PACKET_VNET_HDR = 15
PACKET_IGNORE_OUTGOING = 23
ETHERTYPE = slice(22, 24)
# A machine's MAC ends with its address. The packet itself may be for one of its pods.
DESTINATION = slice(12, 16)


def open_port(index: int) -> socket.socket:
    """Return a socket for the frames that a machine sends and receives."""
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    port.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    port.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    port.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    port.bind((socket.if_indextoname(index), ETH_P_ALL))
    return port


def main() -> None:
    """Forward frames until standard input ends."""
    delay, loss = float(sys.argv[1]) / 1000, float(sys.argv[2]) / 100
    machines = (argument.split("=") for argument in sys.argv[3:])
    ports = {socket.inet_aton(address): open_port(int(index)) for address, index in machines}
    by_descriptor = {port.fileno(): port for port in ports.values()}
    waiting: deque[tuple[float, socket.socket, bytes]] = deque()
    chance = random.Random(1)
    print("ready", flush=True)
    while True:
        timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        for descriptor in select.select([0, *by_descriptor], [], [], timeout)[0]:
            if descriptor == 0:
                return
            frame = by_descriptor[descriptor].recv(1 << 17)
            target = ports.get(frame[DESTINATION]) if frame[ETHERTYPE] == b"\x08\x00" else None
            if target and chance.random() >= loss:
                waiting.append((time.monotonic() + delay, target, frame))
        while waiting and waiting[0][0] <= time.monotonic():
            _, target, frame = waiting.popleft()
            target.send(frame)


if __name__ == "__main__":
    main()
