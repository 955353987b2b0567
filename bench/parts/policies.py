"""TCP throughput and new connections between pods of two nodes that 1,000 NetworkPolicies select,
in turn with the same pods without policies and with a bare VXLAN."""

# The other modules have no annotations.
# mypy: allow-untyped-calls

import argparse
import contextlib
import pathlib
import shutil
import subprocess
from collections.abc import Iterator

from cluster import PODS, Cluster
from load import CpuOfOthers
from overlay import namespaces, throughput
from table import Table, summary

POLICIES = 1000
ROUNDS = 5
CONNECTIONS = 5000
PATH = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies"
IPERF_PORT, PORT = 5201, 5202
# Nothing listens on these. Only the server's rules forbid the first, only the client's the second.
NOT_IN, NOT_OUT = 5203, 5204
GUARDED, PLAIN, VXLAN = "guarded", "no policies", "a bare VXLAN"
SERVER = """
import socket, sys
listener = socket.create_server(("", int(sys.argv[1])), backlog=4096)
print(flush=True)
while True:
    listener.accept()[0].close()
"""
# Closes with a reset, so that the ports can be used again.
CLIENT = """
import socket, struct, sys, time
target, count = (sys.argv[1], int(sys.argv[2])), int(sys.argv[3])
start = time.perf_counter()
for _ in range(count):
    with socket.socket() as stream:
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        stream.connect(target)
        stream.recv(1)
print(count / (time.perf_counter() - start))
"""
PROBE = """
import socket, sys
try:
    socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=0.3)
except OSError as error:
    print(type(error).__name__)
"""


def python_in(namespace: str, script: str, *args: object) -> list[str]:
    return ["nsenter", f"--net={namespace}", "python3", "-c", script, *map(str, args)]


def output(command: list[str]) -> str:
    return subprocess.run(
        command, capture_output=True, text=True, check=True, timeout=60
    ).stdout.strip()


def connection_rate(server: str, client: str, address: str) -> float:
    """Connections per second, one after the other."""
    with subprocess.Popen(python_in(server, SERVER, PORT), stdout=subprocess.PIPE) as listener:
        try:
            assert listener.stdout is not None
            listener.stdout.readline()
            return float(output(python_in(client, CLIENT, address, PORT, CONNECTIONS)))
        finally:
            listener.terminate()


def create_policies(cluster: Cluster) -> None:
    """Each has a set of its own. The rules that allow the measured connections come last."""

    def create(number: int, peer: object, ingress: list[int], egress: list[int]) -> None:
        spec = {
            "podSelector": {"matchLabels": {GUARDED: "true"}},
            "ingress": [{"from": [peer], "ports": [{"port": port} for port in ingress]}],
            "egress": [{"to": [peer], "ports": [{"port": port} for port in egress]}],
        }
        cluster.api(
            cluster.names[0],
            "POST",
            PATH,
            body={"metadata": {"name": f"policy-{number}"}, "spec": spec},
        )

    for number in range(1, POLICIES):
        create(number, {"podSelector": {"matchLabels": {"app": f"other-{number}"}}}, [PORT], [PORT])
    create(
        0,
        {"ipBlock": {"cidr": "0.0.0.0/0"}},
        [IPERF_PORT, PORT, NOT_OUT],
        [IPERF_PORT, PORT, NOT_IN],
    )


def set_guarded(cluster: Cluster, link: list[str], is_guarded: bool) -> None:
    """Lets the policies select both pods or none, and waits until both nodes have followed."""

    def label() -> bool:
        for pod in cluster.pods("pair"):
            pod["metadata"]["labels"][GUARDED] = str(is_guarded).lower()
            cluster.api(cluster.names[0], "PUT", f"{PODS}/{pod['metadata']['name']}", body=pod)
        return True

    def has_followed() -> bool:
        errors = {output(python_in(link[1], PROBE, link[2], port)) for port in (NOT_IN, NOT_OUT)}
        return errors == {"TimeoutError" if is_guarded else "ConnectionRefusedError"}

    cluster.wait_until(label, "the pods have their label")
    cluster.wait_until(has_followed, "the nodes have followed the label")


@contextlib.contextmanager
def bare_vxlan(options: argparse.Namespace) -> Iterator[list[str]]:
    """The peer's pair of namespaces and its server's address; empty if the peer cannot run."""
    if not options.peers.enabled:
        yield []
        return
    command = [pathlib.Path(__file__).with_name("vxlan-peer"), options.peers.source]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            assert process.stdout is not None
            yield process.stdout.readline().split()
        finally:
            process.communicate()


def measure(options: argparse.Namespace, rows: Table, group: object) -> None:
    if not shutil.which("iperf3"):
        print("   skipped, because iperf3 is not installed")
        return
    speeds: dict[str, list[float]] = {}
    rates: dict[str, list[float]] = {}
    with Cluster(options, 2) as cluster, bare_vxlan(options) as peer:
        cluster.deploy("pair", 2, image="pontoon.local/hello", args=None)
        cluster.wait_ready("pair", 2)
        pods = {pod["spec"]["nodeName"]: pod["status"]["podIP"] for pod in cluster.pods("pair")}
        own = namespaces(cluster, [pods[name] for name in cluster.names])
        create_policies(cluster)
        links = {GUARDED: own, PLAIN: own} | ({VXLAN: peer} if peer else {})
        with CpuOfOthers(group) as others:
            for name, link in list(links.items()) * ROUNDS:
                if name != VXLAN:
                    set_guarded(cluster, own, name == GUARDED)
                speeds.setdefault(name, []).append(throughput(*link))
                rates.setdefault(name, []).append(connection_rate(*link))
    for what, unit, samples in (("TCP", "Gbit/s", speeds), ("new connections", "/s", rates)):
        cells = {name: summary(values, unit, others) for name, values in samples.items()}
        ours = cells.pop(GUARDED)
        for name, cell in cells.items():
            rows.add(
                f"{what} between two nodes, {POLICIES:,} policies",
                ours,
                name,
                cell,
                more_is_better=True,
            )
