"""A TCP relay that adds a laptop's latency, and counts the round trips that a client waits for.

Data that a client sends after it has received the answer to round trip N belongs to round trip
N + 1. So concurrent requests count once, and each poll counts.
"""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable

LATENCY_SECONDS = 0.05
CHUNK_BYTES = 1 << 20
# Like a TCP window, this limits what is on its way.
CHUNKS_MAX = 256


def in_background(work: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


class Direction:
    """The latest round trip of which one side has received anything."""

    def __init__(self) -> None:
        self.arrived = 0


def forward(
    source: socket.socket, target: socket.socket, own: Direction, trip: Callable[[], int]
) -> None:
    """Copies one direction of a connection until it ends."""
    chunks: queue.Queue[tuple[float, int, bytes]] = queue.Queue(CHUNKS_MAX)

    def receive() -> None:
        while True:
            try:
                data = source.recv(CHUNK_BYTES)
            except OSError:
                data = b""
            chunks.put((time.monotonic() + LATENCY_SECONDS / 2, trip(), data))
            if not data:
                return

    in_background(receive)
    while True:
        due, number, data = chunks.get()
        time.sleep(max(0, due - time.monotonic()))
        # The receiver may have left.
        with contextlib.suppress(OSError):
            if data:
                own.arrived = max(own.arrived, number)
                target.sendall(data)
            else:
                target.shutdown(socket.SHUT_WR)
        if not data:
            return


class Relay:
    """Its ports share one count, so only one client may use them at a time."""

    def __init__(self) -> None:
        self.listeners: list[socket.socket] = []
        self.reset()

    def reset(self) -> None:
        """Starts a new count, which leaves out the earlier connections."""
        self.up, self.down = Direction(), Direction()

    @property
    def round_trips(self) -> int:
        return self.down.arrived

    def listen(self, host: str, port: int) -> str:
        """Returns the local address that leads to this one."""
        listener = socket.create_server(("127.0.0.1", 0))
        self.listeners.append(listener)
        in_background(self.accept, listener, (host, port))
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def close(self) -> None:
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def accept(self, listener: socket.socket, address: tuple[str, int]) -> None:
        with contextlib.suppress(OSError):  # The relay was closed.
            while True:
                in_background(self.serve, listener.accept()[0], address)

    def serve(self, client: socket.socket, address: tuple[str, int]) -> None:
        up, down = self.up, self.down
        # TCP's handshake, which is free on loopback.
        handshake = down.arrived + 1
        time.sleep(LATENCY_SECONDS)
        down.arrived = max(down.arrived, handshake)

        with client, socket.create_connection(address) as server:
            for side in (client, server):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            in_background(forward, client, server, up, lambda: down.arrived + 1)
            forward(server, client, down, lambda: up.arrived)
