"""Controls the program `simulated_nodes`, whose first comment says what it simulates."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import ipaddress
import json
import resource
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable, Iterable
from typing import Self

from cluster import Cluster

NODE_RANGE = ipaddress.ip_network("198.18.0.0/15")
# A /24 for each of 8,192 nodes.
POD_RANGE = "10.32.0.0/11"
PODS_PER_NODE = 110
# A manager uses a third of its open files for connections to its port, and joining nodes need some.
OPEN_FILES_PER_NODE = 3.5
TIMEOUT_SECONDS = 600
POLL_SECONDS = 0.02

# The fields of `Status` in the program.
Status = dict[str, int]


def allow_open_files(nodes: int) -> None:
    """Raises the limit of open files, and fails if it stays too low for these nodes."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    if limit < (needed := nodes * OPEN_FILES_PER_NODE):
        raise RuntimeError(
            f"{nodes:,} nodes need a hard limit of {needed:,.0f} open files; it is {limit:,}"
        )


class Simulator:
    """Simulated nodes on a machine that has not joined. `cordoned` nodes have no room for pods."""

    def __init__(
        self,
        options: Namespace,
        cluster: Cluster,
        machine: str,
        *,
        cordoned: bool = False,
        events: bool = False,
    ) -> None:
        self.program = str(options.bin / "examples/simulated_nodes")
        self.cluster, self.machine = cluster, machine
        self.arguments = [str(0 if cordoned else PODS_PER_NODE), *(["--events"] if events else [])]
        self.enter_network = {
            name: ["nsenter", f"--net=/proc/{cluster.machine(name)['pid']}/ns/net"]
            for name in cluster.names
        }
        self.joined = 0
        # The numbers of the nodes that have power.
        self.powered: list[int] = []

    def __enter__(self) -> Self:
        allow_open_files(0)
        gateway = self.cluster.machine(self.machine)["address"]
        self.add_routes(self.machine, [f"local {NODE_RANGE} dev lo"])
        for name in set(self.cluster.names) - {self.machine}:
            self.add_routes(name, [f"{NODE_RANGE} via {gateway}"])

        manager = self.cluster.names[0]
        token = json.loads(self.cluster.on(manager, "join-token", "worker", "--output", "json"))
        self.manager_port = token["address"].rpartition(":")[2]
        command = [self.program, token["address"], token["token"], *self.arguments]
        self.process = subprocess.Popen(
            self.enter_network[self.machine] + command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(BrokenPipeError), self.process:
            self.process.kill()

    def add_routes(self, machine: str, routes: Iterable[str]) -> None:
        command = [*self.enter_network[machine], "ip", "-batch", "-"]
        lines = "".join(f"route add {route}\n" for route in routes)
        subprocess.run(command, input=lines, text=True, check=True)

    def connections_to(self, manager: str) -> int:
        """How many nodes are connected to this manager."""
        address = f"{self.cluster.machine(manager)['address']}:{self.manager_port}"
        command = [*self.enter_network[self.machine], "ss", "-Htn", "state", "established"]
        sockets = subprocess.check_output([*command, "dst", address]).splitlines()
        return min(len(sockets), len(self.powered))

    def send(self, command: str) -> Status:
        assert self.process.stdin and self.process.stdout
        with contextlib.suppress(BrokenPipeError):
            print(command, file=self.process.stdin, flush=True)
        if not (reply := self.process.stdout.readline()):
            raise RuntimeError("the simulated nodes have stopped")

        status: Status = json.loads(reply)
        return status

    def status(self) -> Status:
        return self.send("status")

    def wait_until(
        self, is_reached: Callable[[Status], bool], seconds: float = TIMEOUT_SECONDS
    ) -> Status:
        began = time.monotonic()
        while not is_reached(status := self.status()):
            if (elapsed := time.monotonic() - began) > seconds:
                raise TimeoutError(
                    f"{status['connected']:,} nodes are connected, {status['running']:,} pods run"
                )
            time.sleep(max(POLL_SECONDS, elapsed / 200))
        return status

    def join(self, count: int, seconds: float = TIMEOUT_SECONDS) -> float:
        """Joins further nodes. Returns the seconds until all have their assignments."""
        self.powered += range(self.joined, self.joined + count)
        self.joined += count

        began = time.monotonic()
        self.send(f"join {count}")
        self.wait_until(lambda status: status["connected"] == len(self.powered), seconds)
        return time.monotonic() - began

    def power_off(self, count: int) -> Status:
        """Silences nodes, which are evenly spread. Node 0 reads the stream for all, and stays."""
        candidates = self.powered[1:]
        victims = [candidates[index * len(candidates) // count] for index in range(count)]
        self.powered = sorted(set(self.powered) - set(victims))

        routes = (f"blackhole {NODE_RANGE[number + 1]} table local" for number in victims)
        self.add_routes(self.machine, routes)
        return self.send(f"power-off {' '.join(map(str, victims))}")
