"""The time for which an address of the load balancers' pool does not respond after its holder has
lost power. keepalived runs on the same machines with its default timing, and loses power too."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import argparse
import contextlib
import random
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Self

from cluster import Cluster
from load import Cgroup, CpuOfOthers
from table import Table, summary

APP = "takeover"
REPLICAS = 6
SERVICE = f"/api/v1/namespaces/default/services/{APP}"
# All managers listen there, at any address.
API_PORT = 6443
# Seconds.
CONNECT_TIMEOUT = 0.05
KEEPALIVED = """
vrrp_instance bench {{
    interface eth0
    virtual_router_id 77
    priority {priority}
    virtual_ipaddress {{
        {address}/32
    }}
}}
"""


class Client:
    """Connects again and again, and measures the longest time between two connections."""

    def __init__(self, address: tuple[str, int]) -> None:
        self.address, self.gap, self.last = address, 0.0, time.monotonic()
        self.stop, self.thread = threading.Event(), threading.Thread(target=self.connect)

    def connect(self) -> None:
        while not self.stop.wait(0.01):
            if responds(self.address):
                now = time.monotonic()
                self.gap, self.last = max(self.gap, now - self.last), now

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.join()


def responds(address: tuple[str, int]) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(address, CONNECT_TIMEOUT):
        return True
    return False


def inside(cluster: Cluster, name: str, *args: str) -> list[str]:
    return [cluster.program, "--data-dir", str(cluster.dir), "machine", "ssh", name, "--", *args]


def holders(cluster: Cluster, address: str) -> list[str]:
    def has_it(name: str) -> bool:
        command = inside(cluster, name, "ip", "-o", "address", "show", "to", address)
        return bool(subprocess.run(command, capture_output=True, check=True).stdout)

    return [name for name in cluster.names if has_it(name)]


def move_to(cluster: Cluster, node: str, address: str) -> None:
    """Makes a node the holder of the load balancer's address, by cordoning the others."""

    def cordon(unschedulable: bool) -> None:
        for other in set(cluster.names) - {node}:
            path = f"/api/v1/nodes/{other}"

            def update(path: str = path) -> bool:
                stored = cluster.api(node, "GET", path)
                stored["spec"]["unschedulable"] = unschedulable
                return bool(cluster.api(node, "PUT", path, body=stored))

            cluster.wait_until(update, f"{other} is updated")

    cordon(True)
    cluster.wait_until(lambda: holders(cluster, address) == [node], f"{node} has the address")
    cordon(False)

    def has_standbys() -> bool:
        [condition] = cluster.api(node, "GET", SERVICE)["status"]["conditions"]
        return all(name in condition["message"] for name in cluster.names)

    cluster.wait_until(has_standbys, "the others are standbys")


@contextlib.contextmanager
def keepalived(cluster: Cluster, program: str, master: str, address: str) -> Iterator[None]:
    """Runs keepalived on all machines, and waits until `master` has the address."""
    pid_files, processes = {}, []
    for index, name in enumerate(cluster.names):
        directory = cluster.dir / "machines" / name
        priority = 200 if name == master else 150 - index * 25
        config, pid, vrrp_pid = (directory / f"keepalived.{end}" for end in ("conf", "pid", "vrrp"))
        config.write_text(KEEPALIVED.format(priority=priority, address=address))
        pid.unlink(missing_ok=True)
        vrrp_pid.unlink(missing_ok=True)
        options = ["--dont-fork", "--vrrp", f"--use-file={config}", f"--pid={pid}"]
        options += [f"--vrrp_pid={vrrp_pid}", "--log-console"]
        # It also locks the files of the parts that don't run, and the machines share /run.
        options += [f"--{part}_pid={directory}/keepalived.{part}" for part in ("bfd", "checkers")]
        command = inside(cluster, name, program, *options)
        with pid.with_suffix(".log").open("w") as log:
            processes.append(subprocess.Popen(command, stderr=log))
        pid_files[name] = pid
    try:
        cluster.wait_until(lambda: holders(cluster, address) == [master], "keepalived is up")
        yield
    except TimeoutError:
        for name, pid in pid_files.items():
            print(f"   keepalived on {name}:\n{pid.with_suffix('.log').read_text()}")
        raise
    finally:
        for name, pid in pid_files.items():
            if name != master and pid.exists():
                stop = inside(cluster, name, "sh", "-c", 'kill "$0"', pid.read_text().strip())
                subprocess.run(stop, check=False)
    for process in processes:
        process.wait()


def power_off(cluster: Cluster, victim: str, addresses: list[tuple[str, int]]) -> list[float]:
    """Returns for how long each address did not respond, in ms."""
    cluster.wait_until(lambda: all(map(responds, addresses)), "the addresses respond")
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Client(address)) for address in addresses]
        # At any time between two of keepalived's advertisements.
        time.sleep(random.random())
        cluster.host("machine", "kill", victim)
        killed = time.monotonic()
        cluster.wait_until(lambda: all(one.last > killed for one in clients), "they are taken over")
    return [client.gap * 1e3 for client in clients]


def create_balancer(cluster: Cluster, address: str) -> None:
    first = cluster.names[0]
    cluster.on(first, "settings", "set", f"load-balancer-pool={address}")
    cluster.deploy(APP, REPLICAS, image="pontoon.local/hello", args=None, port="80:8080")
    service = cluster.api(first, "GET", SERVICE)
    service["spec"]["type"] = "LoadBalancer"
    cluster.api(first, "PUT", SERVICE, body=service)


def restore(cluster: Cluster) -> None:
    """Waits for all nodes, and starts new pods, so that these are on all of them."""
    cluster.wait_until(lambda: cluster.ready_nodes() == len(cluster.names), "all nodes are ready")
    pods = f"/api/v1/namespaces/default/pods?labelSelector=app%3D{APP}"
    cluster.api(cluster.names[0], "DELETE", pods)
    cluster.wait_ready(APP, REPLICAS)


def measure(options: argparse.Namespace, rows: Table, group: Cgroup) -> None:
    program = shutil.which("keepalived") if options.peers.enabled else None
    if options.peers.enabled and not program:
        print("   peer keepalived: skipped; it needs Debian's package keepalived")
    with Cluster(options, 3) as cluster:
        network = cluster.machine(cluster.names[0])["address"].rsplit(".", 1)[0]
        ours, theirs = f"{network}.200", f"{network}.201"
        addresses = [(ours, 80), (theirs, API_PORT)] if program else [(ours, 80)]
        create_balancer(cluster, ours)
        for kind in ("follower", "leader"):
            samples = []
            with CpuOfOthers(group) as others:
                for _ in range(options.runs):
                    restore(cluster)
                    leader = cluster.leader()
                    follower = next(name for name in cluster.names if name != leader)
                    victim = leader if kind == "leader" else follower
                    move_to(cluster, victim, ours)
                    with contextlib.ExitStack() as stack:
                        if program:
                            stack.enter_context(keepalived(cluster, program, victim, theirs))
                        samples.append(power_off(cluster, victim, addresses))
                    print(f"   {kind}:", *(f"{gap:.0f} ms" for gap in samples[-1]), flush=True)
                    cluster.host("machine", "start", victim)
            cells = [summary(gaps, "ms", others, worst=True) for gaps in zip(*samples, strict=True)]
            what = f"{kind} powered off → its address of the pool responds again"
            rows.add(what, cells[0], "keepalived", cells[1] if program else None)
