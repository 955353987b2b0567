"""Real managers with thousands of simulated nodes: they join, start pods, roll out, lose single
nodes, lose a tenth of the nodes, and lose the leader.

Gossip's delay is modelled, and a pod starts in 1 s. The store's quota is raised, and the managers
drop most of the pods' normal events, as their limit demands.

A phase that does not end in time gets a row that says so, and the later phases are not tried.
"""

# Real managers share the CPU with the node simulator. No containers actually run: each pod takes 1
# s to start, and gossip delay is modeled without packet loss. The pods belong to 1,000 Deployments,
# each with a Service. `store-quota` is 8Gi, rebalancing is off, and the managers' rate limit drops
# most normal events. See Large clusters for what the simulation doesn't cover.
#
# Large clusters take most of a minute to recover from losing the leader or a tenth of the nodes.
# Every replaced pod is an endpoint that goes to every node, and the three managers share two cores
# with the simulator.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import http.client
import json
import os
import shutil
import signal
import statistics
import threading
import time
from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from cluster import DEPLOYMENTS, Cluster
from load import Cgroup, CpuOfOthers
from simulator import POD_RANGE, Simulator, Status, allow_open_files
from table import Table, format_number

SERVICES = "/api/v1/namespaces/default/services"
REPLICAS_MAX = 100
SINGLE_LOSSES = 5
STORE_QUOTA = "8Gi"
# Rebalancing stops pods on purpose, which could not be told from a fault.
ENVIRONMENT = {"PONTOON_NO_REBALANCE": "true"}
GIB = 1 << 30
# The memory and the disk space that a run leaves free.
RESERVE_BYTES = 2 * GIB
OPTIONS = {
    "nodes": (5000, "simulated nodes"),
    "pods": (50_000, f"pods, in Deployments of at most {REPLICAS_MAX}"),
    "containers": (10, "containers in each pod"),
    "services": (1000, "Deployments with a Service; they are rolled out first"),
    "managers": (3, "managers; with 1, the leader is not lost"),
    "memory-gb": (20, "the memory in GiB at which the run is ended"),
    "seconds": (900, "the time for each phase"),
}

# The seconds that a phase has taken, and what else its row says.
Outcome = tuple[float, str]
Json = dict[str, Any]


def add_options(parser: ArgumentParser) -> None:
    for name, (default, meaning) in OPTIONS.items():
        text = f"in `scale`: {meaning} [default: {default:,}]"
        parser.add_argument(f"--scale-{name}", type=int, default=default, metavar="N", help=text)


def read_bytes(path: str, field: str) -> int:
    """A size in a file of /proc; 0 if the process has ended."""
    with contextlib.suppress(OSError):
        for line in Path(path).read_text().splitlines():
            if line.startswith(f"{field}:"):
                return int(line.split()[1]) * 1024
    return 0


class Watchdog:
    """Kills these processes before the computer runs out of memory or disk space."""

    def __init__(self, options: Namespace, pids: list[int]) -> None:
        self.options = options
        # A descriptor cannot come to mean another process, as an id can.
        self.descriptors = {pid: os.pidfd_open(pid) for pid in pids}
        self.peaks = dict.fromkeys(pids, 0)
        self.shortage: str | None = None
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.watch)

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.thread.join()
        for descriptor in self.descriptors.values():
            os.close(descriptor)

    def watch(self) -> None:
        while not self.shortage:
            if self.stopped.wait(0.25):
                return
            self.shortage = self.find_shortage()

        for descriptor in self.descriptors.values():
            with contextlib.suppress(ProcessLookupError):
                signal.pidfd_send_signal(descriptor, signal.SIGKILL)

    def find_shortage(self) -> str | None:
        sizes = {pid: read_bytes(f"/proc/{pid}/status", "VmRSS") for pid in self.peaks}
        self.peaks = {pid: max(size, self.peaks[pid]) for pid, size in sizes.items()}

        if sum(sizes.values()) > self.options.scale_memory_gb * GIB:
            return f"the cluster needs more than {self.options.scale_memory_gb} GiB"
        if read_bytes("/proc/meminfo", "MemAvailable") < RESERVE_BYTES:
            return "the computer's memory is used up"
        if shutil.disk_usage(self.options.scratch).free < RESERVE_BYTES:
            return "the disk is full"
        return None


def deployment(number: int, replicas: int, containers: int, version: int) -> Json:
    labels = {"app": f"app-{number}"}
    container = {
        "image": f"pontoon.local/app:{version}",
        "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}},
    }
    pod = {"containers": [{"name": f"c{index}", **container} for index in range(containers)]}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": labels["app"]},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }


class Phases:
    """Each phase ends when the nodes run the right pods, and then checks that the API agrees."""

    def __init__(self, options: Namespace, cluster: Cluster, nodes: Simulator) -> None:
        self.options, self.cluster, self.nodes = options, cluster, nodes
        self.deployments: int = max(1, options.scale_pods // REPLICAS_MAX, options.scale_services)
        self.replicas: int = max(1, options.scale_pods // self.deployments)
        self.updated = max(1, self.deployments // 10)
        self.services: int = options.scale_services
        self.lost_nodes: int = max(1, options.scale_nodes // 10)
        self.manager = cluster.names[0]
        # How many pods should have gone from the nodes that have power.
        self.deleted = 0
        self.began = time.monotonic()
        # How many nodes each manager served once the pods ran.
        self.served: list[int] = []

    def by_title(self) -> dict[str, Callable[[], Outcome]]:
        pods, containers = self.deployments * self.replicas, self.options.scale_containers
        load = f"{pods:,} pods with {containers} containers each and {self.services:,} Services"
        phases = {
            "all have joined": self.join,
            f"{load} run": self.start,
            f"{self.updated * self.replicas:,} pods are rolled out": self.roll_out,
            "one powered off → its pods run elsewhere (modelled gossip)": self.lose_single_nodes,
            "a tenth powered off → their pods run elsewhere (modelled gossip)": self.lose_a_tenth,
        }
        if len(self.cluster.managers) >= 3:
            phases["leader powered off → all are connected, and new pods run"] = self.lose_leader
        return phases

    def join(self) -> Outcome:
        return self.nodes.join(self.options.scale_nodes, self.options.scale_seconds), ""

    def start(self) -> Outcome:
        for number in range(self.deployments):
            self.create(number)

        seconds = self.wait_for_pods()
        self.served = [self.nodes.connections_to(name) for name in self.cluster.managers]
        containers = self.deployments * self.replicas * self.options.scale_containers
        return seconds, f"{containers / seconds:,.0f} containers /s"

    def roll_out(self) -> Outcome:
        self.deleted += self.updated * self.replicas
        for number in range(self.updated):
            body = deployment(number, self.replicas, self.options.scale_containers, version=2)
            self.request("PUT", f"{DEPLOYMENTS}/app-{number}", body)

        return self.wait_for_pods(lambda status: status["deleted"] >= self.deleted), ""

    def lose_single_nodes(self) -> Outcome:
        times = [self.lose_nodes(1)[0] for _ in range(SINGLE_LOSSES)]
        return statistics.median(times), f"worst {format_number(max(times))}, n={len(times)}"

    def lose_a_tenth(self) -> Outcome:
        return self.lose_nodes(self.lost_nodes)

    def lose_nodes(self, count: int) -> Outcome:
        self.began = time.monotonic()
        status = self.nodes.power_off(count)
        self.deleted = status["deleted"]
        lost_pods = self.deployments * self.replicas - status["running"]
        if lost_pods <= 0:
            raise RuntimeError("the lost nodes had no pods; raise --scale-pods")
        return self.wait_for_pods(), f"{lost_pods:,} pods"

    def lose_leader(self) -> Outcome:
        leader, before = self.cluster.leader(), self.nodes.status()["lost_streams"]
        served = self.nodes.connections_to(leader)
        self.manager = next(name for name in self.cluster.managers if name != leader)
        self.began = time.monotonic()
        self.cluster.host("machine", "kill", leader)
        self.create(self.deployments)
        self.deployments += 1

        def has_moved(status: Status) -> bool:
            is_noticed = status["lost_streams"] >= before + served
            return is_noticed and status["connected"] == status["nodes"]

        return self.wait_for_pods(has_moved), f"it served {served:,} nodes"

    def create(self, number: int) -> None:
        body = deployment(number, self.replicas, self.options.scale_containers, version=1)
        self.request("POST", DEPLOYMENTS, body)
        if number < self.services:
            spec = {"selector": body["spec"]["selector"]["matchLabels"], "ports": [{"port": 80}]}
            self.request("POST", SERVICES, {"metadata": body["metadata"], "spec": spec})

    def request(self, method: str, path: str, body: Json | None = None) -> Json:
        """Tries until the phase's time is over: there may be no leader."""
        while True:
            self.check_time(f"{self.nodes.status()['running']:,} pods run")
            try:
                return dict(self.cluster.api(self.manager, method, path, body=body))
            except (OSError, http.client.HTTPException) as error:
                if str(error).startswith(f"POST {path}: 409"):
                    return {}
                self.pause(f"{method} {path} fails")

    def wait_for_pods(self, also: Callable[[Status], bool] = lambda _: True) -> float:
        """Returns the seconds from the start of the phase until all pods ran, and no others."""
        pods = self.deployments * self.replicas
        self.nodes.wait_until(
            lambda status: status["running"] == status["pods"] == pods and also(status),
            self.seconds_left(),
        )
        seconds = time.monotonic() - self.began

        while (unready := self.unready_deployments()) > 0:
            self.pause(f"the pods run, but {unready:,} Deployments are not ready")
        if (stopped := self.nodes.status()["deleted"] - self.deleted) > 0:
            raise RuntimeError(f"{stopped:,} pods of healthy nodes were stopped")
        return seconds

    def unready_deployments(self) -> int:
        statuses = (item["status"] for item in self.request("GET", DEPLOYMENTS)["items"])
        counts = ((each.get("readyReplicas"), each.get("updatedReplicas")) for each in statuses)
        return self.deployments - sum(count == (self.replicas, self.replicas) for count in counts)

    def seconds_left(self) -> float:
        return float(self.began + self.options.scale_seconds - time.monotonic())

    def check_time(self, state: str) -> None:
        if self.seconds_left() < 0:
            raise TimeoutError(state)

    def pause(self, obstacle: str) -> None:
        time.sleep(0.5)
        self.check_time(obstacle)


def form_managers(cluster: Cluster) -> None:
    first, *others = cluster.managers
    cluster.on(first, "init", "--cluster-cidr", POD_RANGE)
    token = json.loads(cluster.on(first, "join-token", "manager", "--output", "json"))
    for name in others:
        cluster.on(name, "join", "--token", token["token"], token["address"])
    cluster.wait_until(lambda: cluster.ready_nodes() == len(cluster.managers), "managers are ready")

    cluster.on(first, "settings", "set", f"store-quota={STORE_QUOTA}")
    for name in cluster.managers:
        cluster.on(first, "node", "drain", name)


def run_phases(phases: Phases, watchdog: Watchdog, rows: Table, group: Cgroup, label: str) -> None:
    has_failed = False
    for title, phase in phases.by_title().items():
        seconds, text = None, "not tried"
        with CpuOfOthers(group) as others:
            phases.began = time.monotonic()
            try:
                if not has_failed:
                    seconds, note = phase()
                    text = f"{format_number(seconds)} s" + (f" ({note})" if note else "")
            except (TimeoutError, RuntimeError) as error:
                has_failed, elapsed = True, time.monotonic() - phases.began
                text = f"not reached (after {elapsed:.0f} s, {watchdog.shortage or error})"
        rows.add(f"{label}: {title}", (seconds, text, others))


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    allow_open_files(options.scale_nodes)
    label = f"{options.scale_nodes:,} simulated nodes"

    with Cluster(options, options.scale_managers, 1, ENVIRONMENT, form_cluster=False) as cluster:
        form_managers(cluster)
        daemons = [cluster.daemon(name) for name in cluster.managers]
        with (
            Simulator(options, cluster, cluster.names[-1], events=True) as nodes,
            Watchdog(options, [*daemons, nodes.process.pid]) as watchdog,
            CpuOfOthers(group) as others,
        ):
            phases = Phases(options, cluster, nodes)
            run_phases(phases, watchdog, rows, group, label)

    if phases.served:
        share = max(phases.served) / options.scale_nodes * 100
        text = f"{share:.1f} % ({' · '.join(f'{count:,}' for count in phases.served)} nodes)"
        rows.add(f"{label}: workers served by the busiest manager", (share, text, others))
    peaks = [watchdog.peaks[pid] / (1 << 20) for pid in daemons]
    text = f"{max(peaks):,.0f} MB (the smallest of {len(peaks)}: {min(peaks):,.0f})"
    rows.add(f"{label}: peak RSS of the largest manager", (max(peaks), text, others))
