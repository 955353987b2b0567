"""TCP throughput between pods of two nodes with encryption, in turn with a WireGuard link that is
made by hand, and the failover of pods. Both use the kernel's WireGuard if it has one."""

# The same stream runs between two pods. For `wireguard-go`, it runs between two hosts, without
# VXLAN or firewall rules. The sender and receiver share the machine's two cores.
#
# The userspace tunnel is limited to one core, while `wireguard-go` can use all cores. Throughput
# also depends on the kernel's offload support. The kernel tunnel hasn't been measured.

# The other modules have no annotations.
# mypy: allow-untyped-calls

import argparse
import contextlib
import pathlib
import shutil
import subprocess
from collections.abc import Iterator

from cluster import Cluster
from failover import APP, REPLICAS, power_off, restore
from load import CpuOfOthers
from overlay import pod_link, throughput
from switch import Switch, cluster_on_switch, inside, start, start_namespace, wait_for
from table import Table, summary

ROUNDS = 5
PORT = 51820


@contextlib.contextmanager
def link_by_hand(scratch: pathlib.Path) -> Iterator[tuple[str, list[str]]]:
    """The peer's name, its pair of namespaces, and its server's address."""
    with contextlib.ExitStack() as stack:
        switch = Switch(stack)
        ends = [start_namespace(stack) for _ in range(2)]
        for end in ends:
            switch.add_cable(end)
        files = [scratch / f"wireguard-{pid}.key" for pid in ends]
        keys = [inside(ends[0], f"wg genkey | tee {file} | wg pubkey") for file in files]

        name = "the kernel's WireGuard"
        for own, other in ((0, 1), (1, 0)):
            device = f"bench{ends[own]}"
            try:
                inside(ends[own], f"ip link add {device} type wireguard")
            except subprocess.CalledProcessError:
                name = "wireguard-go"
                start(stack, ["nsenter", "--net", f"--target={ends[own]}", name, "-f", device])
                wait_for(ends[own], f"wg show {device}")
            inside(
                ends[own],
                f"""ip address add 192.0.2.{own + 1}/24 dev eth0; ip link set eth0 up
                wg set {device} private-key {files[own]} listen-port {PORT} peer {keys[other]} \
                    endpoint 192.0.2.{other + 1}:{PORT} allowed-ips 198.51.100.{other + 1}
                ip address add 198.51.100.{own + 1}/24 dev {device}; ip link set {device} up""",
            )
        yield name, [*(f"/proc/{pid}/ns/net" for pid in ends), "198.51.100.1"]


def encrypt(cluster: Cluster) -> None:
    """Turns encryption on, and waits until all nodes' overlays use the tunnel."""
    cluster.on(cluster.names[0], "settings", "set", "encryption=true")
    pids = [cluster.machine(name)["pid"] for name in cluster.names]
    show = "ip -details link show pontoon-vx || true"
    cluster.wait_until(
        lambda: all("local 241.76." in inside(pid, show) for pid in pids), "the tunnel is in use"
    )


def measure_throughput(options: argparse.Namespace, rows: Table, group: object) -> None:
    with contextlib.ExitStack() as stack:
        cluster = cluster_on_switch(stack, options, "tunnel")
        encrypt(cluster)
        links = [pod_link(cluster)]

        name = ""
        if options.peers.enabled and shutil.which("wg") and shutil.which("wireguard-go"):
            name, link = stack.enter_context(link_by_hand(options.scratch))
            links.append(link)

        with CpuOfOthers(group) as others:
            rounds = [[throughput(*link) for link in links] for _ in range(ROUNDS)]
    ours, *peers = (summary(speeds, "Gbit/s", others) for speeds in zip(*rounds, strict=True))
    peer = peers[0] if peers else None
    rows.add("TCP between two nodes, encrypted", ours, name, peer, more_is_better=True)


def measure_failover(options: argparse.Namespace, rows: Table, group: object) -> None:
    with Cluster(options, 3) as cluster:
        encrypt(cluster)
        cluster.load_image()
        cluster.deploy(APP, REPLICAS)
        cluster.wait_ready(APP, REPLICAS)

        times = []
        with CpuOfOthers(group) as others:
            for _ in range(options.runs):
                restore(cluster)
                times.append(power_off(cluster, "leader")[0])
    cell = summary(times, "ms", others, worst=True)
    rows.add("leader powered off → its pods run elsewhere, encrypted", cell)


def measure(options: argparse.Namespace, rows: Table, group: object) -> None:
    if not shutil.which("iperf3"):
        print("   skipped, because iperf3 is not installed")
        return
    measure_throughput(options, rows, group)
    measure_failover(options, rows, group)
