"""A switch like that of the peers: a bridge in a namespace without rules. The machines' own bridge
has NAT, whose connection tracking would count against Pontoon."""

# The other modules have no annotations.
# mypy: allow-untyped-calls

import argparse
import contextlib
import json
import os
import socket
import subprocess

from cluster import Cluster


def inside(pid: int, script: str) -> str:
    """Runs a script in the network namespace of a process."""
    command = ["nsenter", "--net", f"--target={pid}", "sh", "-ec", script]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def wait_for(pid: int, command: str) -> None:
    """Repeats a command in the network namespace of a process until it succeeds, for up to 10 s."""
    inside(pid, f"for _ in $(seq 100); do {command} && exit; sleep 0.1; done; exit 1")


def start(stack: contextlib.ExitStack, command: list[str]) -> int:
    """Starts a process that ends with the stack."""
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.terminate)
    return process.pid


def start_namespace(stack: contextlib.ExitStack) -> int:
    """A process in a new network namespace."""
    pid = start(stack, ["unshare", "--net", "sleep", "inf"])
    wait_for(os.getpid(), f"grep -qx sleep /proc/{pid}/comm")
    return pid


class Switch:
    """Ends with the stack."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.pid = start_namespace(stack)
        inside(self.pid, "ip link add br0 up type bridge")

    def add_cable(self, pid: int) -> None:
        """Gives the namespace of a process an `eth0` on this switch."""
        inside(self.pid, f"ip link add to{pid} up master br0 type veth peer name eth0 netns {pid}")

    def take_cable(self, pid: int) -> None:
        """Moves the other end of a machine's `eth0` to this switch."""
        index = json.loads(inside(pid, "ip -json link show eth0"))[0]["link_index"]
        port = socket.if_indextoname(index)
        inside(os.getpid(), f"ip link set {port} netns {self.pid}")
        inside(self.pid, f"ip link set {port} master br0 up")


def cluster_on_switch(
    stack: contextlib.ExitStack, options: argparse.Namespace, name: str
) -> Cluster:
    """Two nodes on a switch of their own. Clusters with different names can run at once."""
    switch = Switch(stack)
    cluster = Cluster(options, 1, workers=1, form_cluster=False)
    cluster.dir = options.scratch / f"machines-{name}"
    stack.enter_context(cluster)

    for machine in cluster.names:
        switch.take_cable(cluster.machine(machine)["pid"])
    cluster.init_and_join()
    return cluster
