"""Pods that a manager schedules per second, through the store and the protocol of real nodes, in a cluster of simulated nodes.

One process on another machine simulates the nodes. The pods have affinity to the pod `go`, so that all wait until that exists.

The peer is kube-scheduler with kube-apiserver and etcd. Its nodes are only objects, so it has no reports to write, and it starts when
all pods exist, so they need no affinity.
"""

# A single process simulates all nodes. The simulated nodes use the real protocol, send a heartbeat
# every 10 s, and report each pod as running after one second. For kube-scheduler, the nodes are
# just API objects and send no status reports. It runs with kube-apiserver and etcd, with its
# request rate limit turned off.
#
# The scheduling rate is measured from when the first pod reaches a node until the last pod does. It
# excludes placement decisions, which happen earlier, and most status reports and `Scheduled`
# events, which happen later. The two latency results start when the pods become schedulable, so
# they include placement decisions and the scheduler's 0.1 s delay. CPU time also includes status
# reports and events.

import concurrent.futures
import contextlib
import json
import statistics
import time

from api import KubeApiserver
from cluster import PODS, TIMEOUT, Cluster, UnixConnection
from load import CpuOfOthers
from memory import cpu_seconds
from simulator import POD_RANGE, Simulator, allow_open_files

NODES, POD_COUNT = 1000, 5000
CLIENTS = 16
WATCHES_MAX = 100
WAITS_FOR_GO = {
    "podAffinity": {
        "requiredDuringSchedulingIgnoredDuringExecution": [
            {"labelSelector": {"matchLabels": {"app": "go"}}, "topologyKey": "kubernetes.io/os"}
        ]
    }
}


def pod(name, app, **spec):
    requests = {"cpu": "100m", "memory": "64Mi"}
    container = {"name": "main", "image": "pontoon.local/hello", "resources": {"requests": requests}}
    return {"metadata": {"name": name, "labels": {"app": app}}, "spec": {"containers": [container], **spec}}


def wait_for_events(cluster, manager, enough=float("inf")):
    """Waits until there are enough events, or for some seconds no more are written. Returns their number."""
    count, changed_at = 0, time.monotonic()
    while count < enough and time.monotonic() < changed_at + 3:
        time.sleep(0.2)
        page = cluster.api(manager, "GET", "/api/v1/namespaces/default/events?limit=1")
        if (newest := len(page["items"]) + page["metadata"].get("remainingItemCount", 0)) != count:
            count, changed_at = newest, time.monotonic()
    return count


def schedule(options, nodes, pods, group):
    """Returns the seconds from the first to the last pod that has arrived at its node, those from the creation of `go` until all
    have arrived and until all run, the manager's CPU time for each pod in µs until its event is written, too, and the CPU usage of other
    processes."""
    with Cluster(options, 2, form_cluster=False) as cluster:
        manager = cluster.names[0]
        cluster.on(manager, "init", "--cluster-cidr", POD_RANGE)
        cluster.wait_until(lambda: cluster.ready_nodes() == 1, "the manager is ready")
        cluster.on(manager, "node", "drain", manager)
        with Simulator(options, cluster, cluster.names[1]) as simulator:
            print(f"   {nodes:,} nodes have joined after {simulator.join(nodes):.0f} s", flush=True)
            connect = lambda: UnixConnection(cluster.run_dir(manager) / "pontoon.sock", TIMEOUT)
            create_all(connect, PODS, [pod(f"p{number}", "load", affinity=WAITS_FOR_GO) for number in range(pods)])
            events_before = wait_for_events(cluster, manager)
            daemon = cluster.daemon(manager)
            cpu_before = cpu_seconds(daemon)
            with CpuOfOthers(group) as others:
                began = time.monotonic()
                cluster.api(manager, "POST", PODS, body=pod("go", "go", nodeName=manager))
                status = simulator.wait_until(lambda status: status["received"] == pods)
                arrived = time.monotonic() - began
                simulator.wait_until(lambda status: status["running"] == pods)
                running = time.monotonic() - began
            events = wait_for_events(cluster, manager, events_before + pods) - events_before
            cpu = (cpu_seconds(daemon) - cpu_before) / pods * 1e6
            print(f"   {events:,} events were written for {pods:,} bindings", flush=True)
    return (status["last_pod_ms"] - status["first_pod_ms"]) / 1e3, arrived, running, cpu, others


def create_all(connect, path, objects):
    """Creates objects. `connect` opens a connection to the API."""

    def create(part):
        with contextlib.closing(connect()) as connection:
            for body in part:
                connection.request("POST", path, json.dumps(body), {"content-type": "application/json"})
                response = connection.getresponse()
                text = response.read()
                if response.status >= 300:
                    raise OSError(f"POST {path}: {response.status} {text[:400]}")

    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(create, (objects[first::CLIENTS] for first in range(CLIENTS))))


def node(number):
    """A Node object like that of a simulated node."""
    name, resources = f"simulated-{number}", {"cpu": "16", "memory": "64Gi", "pods": "110"}
    labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}
    status = {"capacity": resources, "allocatable": resources, "conditions": [{"type": "Ready", "status": "True"}]}
    return {"metadata": {"name": name, "labels": labels}, "status": status}


def start_scheduler(server):
    """Starts kube-scheduler, without its limit on requests per second."""
    files, kubeconfig, config = server.files / "admin", server.files / "kubeconfig", server.files / "scheduler"
    cluster = {"server": f"https://{server.endpoint_address}", "certificate-authority": f"{files}/ca.pem"}
    user = {"client-certificate": f"{files}/cert.pem", "client-key": f"{files}/key.pem"}
    kubeconfig.write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "bench",
        "clusters": [{"name": "bench", "cluster": cluster}], "users": [{"name": "bench", "user": user}],
        "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
    }))
    config.write_text(json.dumps({
        "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration", "leaderElection": {"leaderElect": False},
        "clientConnection": {"kubeconfig": str(kubeconfig), "qps": 10_000, "burst": 10_000},
    }))
    server.start_program(server.program.with_name("kube-scheduler"), "--config", config, "--secure-port=0")


def bound_pods(server):
    """Yields the name of each pod that gets a node. kube-apiserver ends a watch that falls behind, so this resumes it."""
    version = "0"
    for _ in range(WATCHES_MAX):
        with contextlib.closing(server.connect()) as connection:
            connection.request("GET", f"{PODS}?watch=true&resourceVersion={version}&fieldSelector=spec.nodeName!%3D")
            for event in map(json.loads, connection.getresponse()):
                if event.get("type") not in ("ADDED", "MODIFIED"):
                    raise RuntimeError(f"the watch of kube-apiserver has failed: {event}")
                version = event["object"]["metadata"]["resourceVersion"]
                if event["type"] == "ADDED":
                    yield event["object"]["metadata"]["name"]
        print("   kube-apiserver has ended the watch, which resumes", flush=True)
    raise RuntimeError(f"kube-apiserver has ended {WATCHES_MAX} watches")


def schedule_with_peer(options, program, nodes, pods, group):
    """The cells of kube-scheduler: the rate from its first to its last binding, and the CPU time for each."""
    with KubeApiserver(options, program) as server:
        create_all(server.connect, "/api/v1/nodes", [node(number) for number in range(nodes)])
        create_all(server.connect, PODS, [pod(f"p{number}", "load") for number in range(pods)])
        with contextlib.closing(bound_pods(server)) as bindings:
            start_scheduler(server)
            next(bindings)
            began, cpu_before = time.monotonic(), server.cpu_seconds()
            with CpuOfOthers(group) as others:
                for _ in range(pods - 1):
                    next(bindings)
                rate = pods / (time.monotonic() - began)
            cpu = (server.cpu_seconds() - cpu_before) / pods * 1e6
    return (rate, f"{rate:,.0f} /s ({pods:,} pods)", others), (cpu, f"{cpu:,.0f} µs", others)


def measure(options, rows, group):
    nodes, pods = NODES, POD_COUNT
    allow_open_files(nodes)
    program = options.peers.kube_apiserver()
    runs = [schedule(options, nodes, pods, group) for _ in range(options.repeats)]
    rates = sorted(pods / run[0] for run in runs)
    scheduled, arrived, running, cpu = (statistics.median(run[column] for run in runs) for column in range(4))
    others = max((run[4] for run in runs), key=lambda others: others.share)
    spread = f"{rates[0]:,.0f}..{rates[-1]:,.0f}, " if len(runs) > 1 else ""
    text = f"{pods / scheduled:,.0f} /s ({spread}n={len(runs)})"
    their_rate, their_cpu = schedule_with_peer(options, program, nodes, pods, group) if program else (None, None)
    label = f"{pods:,} pods on {nodes:,} simulated nodes"
    rows.add(f"{label}: scheduled", (pods / scheduled, text, others), "kube-scheduler", their_rate, more_is_better=True)
    rows.add(f"{label}: CPU time for each", (cpu, f"{cpu:,.0f} µs", others), "kube-scheduler", their_cpu)
    rows.add(f"{label}: all have arrived", (arrived, f"{arrived:.2f} s", others))
    rows.add(f"{label}: all run", (running, f"{running:.1f} s", others))
