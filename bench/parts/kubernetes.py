"""Pontoon beside a whole Kubernetes cluster: memory, idle CPU, pod start, rollout and failover.

Each side has one manager and two workers, with its default settings, and gets the same requests.
The sides run one after the other. Kubernetes runs no add-ons, so it has no DNS, ingress or metrics.
"""

# Each side has 1 manager and 2 workers with default settings, and the sides run one after the
# other. Kubernetes runs etcd, its control plane, kubelet, kube-proxy and containerd. It has no
# add-ons, so unlike Pontoon it provides no DNS or metrics. Neither side's figures include an
# ingress proxy. Memory and CPU usage are the totals for a node's daemons. RSS counts a shared page
# once for each process, and the kernel can reclaim the part that comes from the programs' files.
#
# The image is already on every node, and failover is measured once. By default, Kubernetes waits 50
# s for a silent node, and another 300 s before it evicts the pods. You can shorten both delays, so
# the failover row compares the defaults and not the best that Kubernetes can do.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
import statistics
import time
from argparse import Namespace
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import images
from cluster import DEPLOYMENTS, IDLE, PODS, Cluster, is_ready
from kubernetes_cluster import PAUSE_IMAGE, PROGRAMS, KubernetesCluster
from load import Cgroup, CpuOfOthers
from memory import cpu_seconds, memory_mb
from peers import has_peer
from table import Table, summary

APP, IMAGE = "web", "web:1"
WORKERS = 2
REPLICAS = 30
REST_SECONDS, IDLE_SECONDS = 15, 30
# Kubernetes waits 50 s for a node, and then 300 s before it evicts the pods.
FAILOVER_SECONDS = 600

Json = dict[str, Any]


@dataclass
class Samples:
    unit: str
    values: list[float]


def deployment(cluster: Cluster, replicas: int, version: int = 0) -> Json:
    labels = {"app": APP}
    container = {"name": APP, "image": IMAGE, "env": [{"name": "VERSION", "value": str(version)}]}
    # As in a cluster from kubeadm, the manager runs no apps.
    on_worker = {"key": "kubernetes.io/hostname", "operator": "NotIn", "values": cluster.managers}
    terms = {"nodeSelectorTerms": [{"matchExpressions": [on_worker]}]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
    template = {
        "metadata": {"labels": labels | {"version": str(version)}},
        "spec": {"containers": [container], "affinity": affinity},
    }
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": APP},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template},
    }


def time_until_ready(
    cluster: Cluster, action: Callable[[], object], count: int, counts: Callable[[Json], bool]
) -> float:
    """The ms from the start of the action until `count` of the pods that count are ready."""
    path = f"{PODS}?watch=true&labelSelector=app%3D{APP}"
    ready: set[str] = set()
    with cluster.request(cluster.names[0], "GET", path, FAILOVER_SECONDS) as events:
        began = time.monotonic()
        action()
        while len(ready) < count:
            event = json.loads(events.readline())
            pod = event["object"]
            if any(one["restartCount"] for one in pod["status"].get("containerStatuses", [])):
                raise RuntimeError(f"the pod {pod['metadata']['name']} has crashed")
            if event["type"] != "DELETED" and is_ready(pod) and counts(pod):
                ready.add(pod["metadata"]["uid"])
            else:
                ready.discard(pod["metadata"]["uid"])
        return (time.monotonic() - began) * 1e3


def deploy(cluster: Cluster, replicas: int, version: int = 0) -> float:
    """Creates the Deployment, or with a later version updates it. Returns the time in ms."""
    method, path = ("PUT", f"{DEPLOYMENTS}/{APP}") if version else ("POST", DEPLOYMENTS)
    body = deployment(cluster, replicas, version)
    return time_until_ready(
        cluster,
        lambda: cluster.api(cluster.names[0], method, path, body=body),
        replicas,
        lambda pod: pod["metadata"]["labels"]["version"] == str(version),
    )


def lose_a_worker(cluster: Cluster) -> float:
    victim = cluster.names[-1]
    if not any(pod["spec"]["nodeName"] == victim for pod in cluster.pods(APP)):
        raise RuntimeError(f"{victim} has no pods to lose")
    return time_until_ready(
        cluster,
        lambda: cluster.host("machine", "kill", victim),
        REPLICAS,
        lambda pod: pod["spec"]["nodeName"] != victim,
    )


def measure_idle(cluster: Cluster, daemons: Callable[[str], list[int]]) -> dict[str, Samples]:
    time.sleep(REST_SECONDS)
    pids = {name: daemons(name) for name in cluster.names}
    before = {name: sum(map(cpu_seconds, pids[name])) for name in cluster.names}
    time.sleep(IDLE_SECONDS)
    used = {name: sum(map(cpu_seconds, pids[name])) - before[name] for name in cluster.names}

    results = {}
    for role, names in (("manager", cluster.names[:1]), ("worker", cluster.names[1:])):
        rss = statistics.mean(sum(memory_mb(pid)[0] for pid in pids[name]) for name in names)
        share = statistics.mean(used[name] for name in names) / IDLE_SECONDS * 100
        results[f"an idle {role}'s daemons: RSS"] = Samples("MB", [rss])
        results[f"an idle {role}'s daemons: CPU"] = Samples("% of a core", [share])
    return results


def measure_side(
    options: Namespace, cluster: Cluster, daemons: Callable[[str], list[int]]
) -> dict[str, Samples]:
    """The results by the name of their row."""
    results = measure_idle(cluster, daemons)

    for replicas, what in ((1, "1 pod"), (REPLICAS, f"{REPLICAS} pods")):
        times = []
        for _ in range(options.repeats):
            times.append(deploy(cluster, replicas))
            cluster.delete(APP)
        results[f"a Deployment of {what}: created → ready"] = Samples("ms", times)

    deploy(cluster, REPLICAS)
    times = []
    for version in range(1, options.repeats + 1):
        times.append(deploy(cluster, REPLICAS, version))
        cluster.wait_until(lambda: len(cluster.pods(APP)) == REPLICAS, "the old pods are gone", 0.5)
    results[f"a Deployment of {REPLICAS} pods: changed → rolled out"] = Samples("ms", times)

    lost = Samples("ms", [lose_a_worker(cluster)])
    return results | {"a worker powered off → its pods are ready elsewhere": lost}


def cell(samples: Samples, others: CpuOfOthers) -> object:
    if len(samples.values) > 1:
        return summary(samples.values, samples.unit, others)
    [value] = samples.values
    return value, f"{value:,.{0 if value >= 100 else 1}f} {samples.unit}", others


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    archive = options.scratch / "web.tar"
    images.write_archive(archive, {IMAGE: images.WEB_SERVER, PAUSE_IMAGE: IDLE})

    with Cluster(options, 1, WORKERS, own_programs=True) as pontoon, CpuOfOthers(group) as others:
        for name in pontoon.names:
            pontoon.on(name, "image", "load", str(archive))
        ours = measure_side(options, pontoon, lambda name: [pontoon.daemon(name)])

    theirs = {}
    if has_peer(options, "Kubernetes", PROGRAMS):
        with KubernetesCluster(options, WORKERS, archive) as peer, CpuOfOthers(group) as beside:
            measured = measure_side(options, peer, peer.daemons)
        theirs = {what: cell(samples, beside) for what, samples in measured.items()}

    for what, samples in ours.items():
        rows.add(what, cell(samples, others), "Kubernetes", theirs.get(what))
