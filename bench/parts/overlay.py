"""TCP throughput between containers on two nodes, in turn with Docker's overlay network and a bare VXLAN. The speed of a virtual
machine changes within minutes, so results of separate runs cannot be compared."""

# A single TCP stream runs for 2 s over each network in turn. Each pair of nodes is connected by a
# bridge with no firewall rules, and packets never leave the kernel.
#
# Pods with direct routes are slower than a bare VXLAN between two hosts, because each packet also
# crosses a bridge and connection tracking on both nodes. The benchmark's kernel has `br_netfilter`
# enabled, which costs more than Pontoon's own rules. Pontoon doesn't need that module, but Docker
# may load it.

import contextlib
import json
import pathlib
import shutil
import subprocess
import time

from cluster import IMAGE
from connect import shim_of
from docker import DOCKER, Engine
from load import CpuOfOthers
from switch import cluster_on_switch, inside
from table import summary

NETWORK = "bench"
ROUNDS = 5
SECONDS = 2
# More than the probes send through VXLAN during one stream, and far less than the stream.
PROBE_PACKETS_MAX = 100
PEERS = {"docker": "Docker's overlay network", "vxlan": "a bare VXLAN"}


def namespaces(cluster, addresses):
    """The network namespaces of two pods, and the address of the first one."""
    return [*(f"/proc/{shim_of(cluster, address)}/ns/net" for address in addresses), addresses[0]]


def overlay_link(cluster):
    """A pair of containers in an overlay network."""
    cluster.load_image()
    engines = [Engine(cluster, name) for name in cluster.names]
    engines[0].run("network", "create", "--driver", "overlay", "--attachable", NETWORK)
    containers = [engine.run("run", "--detach", "--network", NETWORK, IMAGE, "sleep", "3000") for engine in engines]
    address_format = f"{{{{.NetworkSettings.Networks.{NETWORK}.IPAddress}}}}"
    members = [engine.run("inspect", "--format", address_format, container) for engine, container in zip(engines, containers)]
    return namespaces(cluster, members)


def pod_link(cluster):
    """A pair of pods in the pod network."""
    cluster.deploy("pair", 2, image="pontoon.local/hello", args=None)
    cluster.wait_ready("pair", 2)
    pods = {pod["spec"]["nodeName"]: pod["status"]["podIP"] for pod in cluster.pods("pair")}
    return namespaces(cluster, [pods[name] for name in cluster.names])


def vxlan_packets(cluster):
    """How many packets the first node's VXLAN device has sent and received."""
    (link,) = json.loads(inside(cluster.machine(cluster.names[0])["pid"], "ip -json -stats link show pontoon-vx"))
    return link["stats64"]["rx"]["packets"] + link["stats64"]["tx"]["packets"]


def uses_vxlan(cluster, link):
    """Whether a stream between two pods takes VXLAN, in either direction."""
    before = vxlan_packets(cluster)
    throughput(*link)
    return vxlan_packets(cluster) - before > PROBE_PACKETS_MAX


def own_links(stack, options):
    """Pontoon's pairs, from a cluster with direct routes and one without."""
    direct, tunnelled = (cluster_on_switch(stack, options, name) for name in ("direct", "vxlan"))
    tunnelled.on(tunnelled.names[0], "settings", "set", "direct-routes=false")
    direct_pods, tunnelled_pods = pod_link(direct), pod_link(tunnelled)

    direct.wait_until(lambda: not uses_vxlan(direct, direct_pods), "the routes are direct")
    tunnelled.wait_until(lambda: uses_vxlan(tunnelled, tunnelled_pods), "the routes take VXLAN")
    return {
        "pod network": direct_pods,
        "pod network with `direct-routes=false`": tunnelled_pods,
        "overlay network": overlay_link(direct),
    }


@contextlib.contextmanager
def peer_links(options):
    """The peers' pairs of namespaces, which exist until the context ends; empty if the peers cannot run."""
    if not options.peers.enabled:
        yield {}
        return
    command = [pathlib.Path(__file__).with_name("overlay-peers"), options.peers.source]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            lines = [process.stdout.readline().split() for _ in PEERS]
            if not all(len(line) == 4 for line in lines):
                if options.require_peers:
                    raise RuntimeError("the peers have failed to start")
                print("   the peers have failed to start")
            yield {line[0]: line[1:] for line in lines if len(line) == 4}
        finally:
            process.communicate()


def throughput(server, client, address):
    """The throughput of one TCP stream between two network namespaces, in Gbit/s."""
    limit = SECONDS + 10
    listener = subprocess.Popen(["nsenter", f"--net={server}", "iperf3", "-s", "-1"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        time.sleep(0.5)
        command = ["nsenter", f"--net={client}", "iperf3", "-c", address, "-t", str(SECONDS), "-J"]
        result = subprocess.run(command, capture_output=True, text=True, check=True, timeout=limit)
        return json.loads(result.stdout)["end"]["sum_received"]["bits_per_second"] / 1e9
    finally:
        listener.terminate()
        listener.wait()


def measure(options, rows, group):
    missing = [program for program in ("iperf3", DOCKER) if not shutil.which(program)]
    if missing:
        print(f"   skipped, because {missing[0]} is not installed (Debian's packages iperf3 and docker.io)")
        return
    with contextlib.ExitStack() as stack, peer_links(options) as peers:
        own = own_links(stack, options)
        links = {**own, **peers}
        speeds = {name: [] for name in links}
        with CpuOfOthers(group) as others:
            for _ in range(ROUNDS):
                for name, link in links.items():
                    speeds[name].append(throughput(*link))
    cells = {name: summary(values, "Gbit/s", others) for name, values in speeds.items()}
    for name in own:
        for peer in peers or [None]:
            rows.add(f"TCP between two nodes, {name}", cells[name], PEERS.get(peer), cells.get(peer), more_is_better=True)
