"""How the CPU time of a change grows with the cluster, on a real worker and on the leader.

Each kind of change is repeated in a window of its own, which ends with a pause for deferred work.
The CPU time of an idle window is subtracted.
"""

# The cluster has a real manager and a real worker with two pods and a proxy. It also has 100 or
# 1,000 simulated nodes, 500 or 5,000 Services, and the same number of Secrets. Each result is the
# CPU time that all processes on a server spend on one change, minus their idle usage. "Under" means
# that the result was too small to separate from noise. Encryption is off, and simulated nodes
# aren't probed. The Services use plain ports, and some other changes do cost more in a large
# cluster.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import itertools
import json
import math
import statistics
import subprocess
import sys
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from cluster import PODS, Cluster
from load import CpuOfOthers
from services import SERVICES, service
from simulator import POD_RANGE, Simulator, allow_open_files
from table import Table, format_number, joined

NODES = (100, 1000)
# Of Services, and of Secrets.
OBJECTS = (500, 5000)
# The daemons' periodic work repeats within this time, so all windows have the same share of it.
WINDOW_SECONDS = 30
PAUSE_SECONDS = 6
# Few enough that no two changes travel together.
CHANGES = 100
JOINS = 50
UNSENT_CHANGES = 1000
# A smaller excess over the idle window cannot be told from noise.
NOISE = 0.1
BACKENDS = 2
SECRETS = "/api/v1/namespaces/default/secrets"
INGRESSES = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
# The kernel's CPUCLOCK_SCHED.
SCHEDULER_CLOCK = 2


class Usage(NamedTuple):
    worker_ms: float
    leader_ms: float
    sent_bytes: float


class Change(NamedTuple):
    name: str
    make: Callable[[], object]
    repeats: int
    reaches_all_nodes: bool


class Cost(NamedTuple):
    amount: float
    # Within the noise, the amount is only an upper bound.
    is_bound: bool = False

    def per(self, count: float) -> "Cost":
        return Cost(self.amount / count, self.is_bound)

    def __str__(self) -> str:
        return f"{'under ' if self.is_bound else ''}{format_number(self.amount)}"


def excess(used: float, idle: float) -> Cost:
    noise = NOISE * idle
    return Cost(used - idle) if used - idle > noise else Cost(noise, is_bound=True)


def describe_growth(small: Cost, large: Cost) -> str:
    if small.amount == 0 or (small.is_bound and large.is_bound):
        return ""
    return f" ({'over ' if small.is_bound else ''}{large.per(small.amount)} times)"


def descendants(pid: int) -> Iterator[int]:
    """A process and all below it."""
    yield pid
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            for child in (thread / "children").read_text().split():
                yield from descendants(int(child))


def cpu_ms(pid: int) -> float:
    """The CPU time of a process and its descendants: that of schedstat, with ended threads."""
    clocks = (~process << 3 | SCHEDULER_CLOCK for process in descendants(pid))
    return sum(map(time.clock_gettime, clocks)) * 1e3


def secret(name: str, version: int) -> dict[str, object]:
    return {"metadata": {"name": name}, "stringData": {"password": f"{version:032}"}}


def form(cluster: Cluster) -> None:
    """Starts a manager and a worker, whose pods mount a Secret and whose proxy has a route."""
    manager, worker, _ = cluster.names
    cluster.on(manager, "init", "--cluster-cidr", POD_RANGE)
    token = json.loads(cluster.on(manager, "join-token", "worker", "--output", "json"))
    cluster.on(worker, "join", "--token", token["token"], token["address"])

    for name in ("used", "unused"):
        cluster.api(manager, "POST", SECRETS, body=secret(name, 0))
    mounts = [{"name": "secret", "mountPath": "/secret"}]
    spec = {
        "nodeName": worker,
        "containers": [{"name": "web", "image": "pontoon.local/hello", "volumeMounts": mounts}],
        "volumes": [{"name": "secret", "secret": {"secretName": "used"}}],
    }
    for number in range(BACKENDS):
        metadata = {"name": f"web-{number}", "labels": {"app": "web"}}
        cluster.api(manager, "POST", PODS, body={"metadata": metadata, "spec": spec})
    cluster.wait_ready("web", BACKENDS)

    route = {"defaultBackend": {"service": {"name": "s0", "port": {"number": 80}}}}
    cluster.api(manager, "POST", INGRESSES, body={"metadata": {"name": "web"}, "spec": route})


class GrowingCluster:
    def __init__(self, cluster: Cluster, simulator: Simulator) -> None:
        self.cluster, self.simulator = cluster, simulator
        self.manager, self.worker, _ = cluster.names
        self.pids = [cluster.machine(name)["pid"] for name in (self.worker, self.manager)]
        self.services = self.secrets = 0
        self.newest_address = ""
        self.versions = {"used": 0, "unused": 0}

    def grow(self, nodes: int, objects: int) -> None:
        def create(path: str, body: object) -> None:
            self.cluster.api(self.manager, "POST", path, body=body)

        services = (service(f"s{number}") for number in range(self.services, objects))
        secrets = (secret(f"s{number}", 0) for number in range(self.secrets, objects))
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(create, itertools.repeat(SERVICES), services))
            list(pool.map(create, itertools.repeat(SECRETS), secrets))
        self.services = self.secrets = objects

        self.simulator.join(nodes - self.simulator.joined)
        self.add_service()
        self.cluster.wait_until(self.is_applied, "the worker has all Services and nodes", pause=1)
        time.sleep(2 * PAUSE_SECONDS)

    def add_service(self) -> None:
        body = service(f"s{self.services}")
        created = self.cluster.api(self.manager, "POST", SERVICES, body=body)
        self.services, self.newest_address = self.services + 1, created["spec"]["clusterIP"]

    def change_secret(self, name: str) -> None:
        self.versions[name] += 1
        body = secret(name, self.versions[name])
        self.cluster.api(self.manager, "PUT", f"{SECRETS}/{name}", body=body)

    def is_applied(self) -> bool:
        """Whether the worker has a route to each node, the newest Service and its Secret."""
        routes = Path(f"/proc/{self.pids[0]}/net/route").read_text()
        connect = f"import socket; socket.create_connection(('{self.newest_address}', 80), 5)"
        command = [*self.simulator.enter_network[self.worker], sys.executable, "-c", connect]
        connection = subprocess.run(command, capture_output=True, check=False)
        files = (Path(f"/proc/{pid}/root/secret/password") for pid in descendants(self.pids[0]))
        mounted = {int(file.read_text()) for file in files if file.exists()}
        return (
            routes.count("pontoon-vx") > self.simulator.joined
            and connection.returncode == 0
            and mounted == {self.versions["used"]}
        )

    def changes(self) -> list[Change]:
        """Joins are last, because they raise the idle usage."""
        return [
            Change("a new Service", self.add_service, CHANGES, True),
            Change(
                "a changed Secret that pods use", lambda: self.change_secret("used"), CHANGES, False
            ),
            Change(
                "a changed Secret that no pod uses",
                lambda: self.change_secret("unused"),
                UNSENT_CHANGES,
                False,
            ),
            Change("a join", lambda: self.simulator.join(1), JOINS, True),
        ]

    def usage(self) -> Usage:
        worker, leader = map(cpu_ms, self.pids)
        return Usage(worker, leader, self.simulator.status()["stream_bytes"])

    def window(self, change: Change | None) -> tuple[Usage, float]:
        """The usage in a window, and its length in seconds."""
        before, began = self.usage(), time.monotonic()
        if change:
            interval = (WINDOW_SECONDS - PAUSE_SECONDS) / change.repeats
            for number in range(1, change.repeats + 1):
                change.make()
                time.sleep(max(0, began + number * interval - time.monotonic()))

        # Slow changes prolong the window by whole periods.
        elapsed = time.monotonic() - began
        periods = math.ceil((elapsed + PAUSE_SECONDS / 2) / WINDOW_SECONDS)
        time.sleep(periods * WINDOW_SECONDS - elapsed)

        used = Usage(*(new - old for new, old in zip(self.usage(), before, strict=True)))
        return used, time.monotonic() - began

    def idle_rates(self) -> Usage:
        used, seconds = self.window(None)
        return Usage(*(amount / seconds for amount in used))

    def measure(self) -> dict[tuple[str, str], Cost]:
        """The costs at the present size, by the names and units of their rows."""
        idle = self.idle_rates()
        costs = {
            ("idle: a worker", "ms/s"): Cost(idle.worker_ms),
            ("idle: the leader", "ms/s"): Cost(idle.leader_ms),
        }

        for change in self.changes():
            nodes_before = self.simulator.joined
            used, seconds = self.window(change)
            if not self.is_applied():
                raise RuntimeError(f"the worker lags behind after {change.name}")
            if self.simulator.joined > nodes_before:
                idle = Usage(*map(statistics.mean, zip(idle, self.idle_rates(), strict=True)))

            worker, leader, sent = (
                excess(amount, rate * seconds).per(change.repeats)
                for amount, rate in zip(used, idle, strict=True)
            )
            costs[f"{change.name}: a worker", "ms"] = worker
            costs[f"{change.name}: the leader", "ms"] = leader
            if change.reaches_all_nodes:
                nodes = (nodes_before + self.simulator.joined) / 2
                costs[f"{change.name}: the leader, for each node", "µs"] = leader.per(nodes / 1e3)
                costs[f"{change.name}: sent to all nodes", "kB"] = sent.per(1e3)
        return costs


def measure(options: Namespace, rows: Table, group: object) -> None:
    allow_open_files(max(NODES) + JOINS)
    results = []
    with Cluster(options, 1, workers=2, form_cluster=False) as cluster:
        form(cluster)
        with (
            Simulator(options, cluster, cluster.names[2], cordoned=True) as simulator,
            CpuOfOthers(group) as others,
        ):
            growing = GrowingCluster(cluster, simulator)
            for nodes, objects in zip(NODES, OBJECTS, strict=True):
                growing.grow(nodes, objects)
                results.append(growing.measure())

    for name, unit in results[0]:
        small, large = (costs[name, unit] for costs in results)
        text = f"{small} · {large} {unit}{describe_growth(small, large)}"
        cell = [small.amount, large.amount], text, others
        rows.add(f"{joined(NODES)} nodes, {name}", cell)
