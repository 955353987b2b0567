"""The time from a power loss of a manager until its pods run on other nodes, and the time without an acknowledged write.
Measured for followers and the leader of three managers with six pods."""

# The cluster has 3 managers and 6 pods, and the image is already on every node. The benchmark sends
# SIGKILL to every process on a node, or just to the daemons in Swarm's case. Time to the next write
# is the longest interval between acknowledged writes, as seen by one client connected to another
# manager.

import contextlib
import http.client
import subprocess
import threading
import time

from cluster import TIMEOUT, PODS, Cluster, is_ready
from load import CpuOfOthers
from table import summary

APP = "failover"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
REPLICAS = 6


def ready_pods(cluster, at=None, timeout=TIMEOUT):
    return [pod for pod in cluster.pods(APP, at, timeout) if is_ready(pod)]


def restore(cluster):
    """Waits until all nodes are ready, and distributes the pods evenly again."""
    cluster.wait_until(lambda: cluster.ready_nodes() == 3, "three nodes are ready")

    def is_even():
        nodes = [pod["spec"]["nodeName"] for pod in ready_pods(cluster)]
        return sorted(nodes.count(name) for name in cluster.names) == [2, 2, 2]

    for _ in range(5):
        if is_even():
            return
        cluster.api(cluster.names[0], "DELETE", f"{PODS}?labelSelector=app%3D{APP}")
        cluster.wait_until(lambda: len(ready_pods(cluster)) == REPLICAS, "the pods are ready again")
    raise RuntimeError("the scheduler does not distribute the pods evenly")


class Writer:
    """Writes sequentially at a node, and measures the longest time between two acknowledgements (`gap`)."""

    def __init__(self, cluster, at):
        self.cluster, self.at, self.gap, self.stop = cluster, at, 0, threading.Event()
        self.thread = threading.Thread(target=self.write)

    def write(self):
        last = time.monotonic()
        while not self.stop.is_set():
            body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"generateName": "gap-"}}
            try:
                self.cluster.api(self.at, "POST", CONFIG_MAPS, body=body)
            except (OSError, http.client.HTTPException):
                time.sleep(0.005)
                continue
            self.gap = max(self.gap, time.monotonic() - last)
            last = time.monotonic()
        self.gap = max(self.gap, time.monotonic() - last)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        self.thread.join()
        self.cluster.api(self.at, "DELETE", CONFIG_MAPS)


def power_off(cluster, kind):
    """Powers off the leader or a follower. Returns the time until all pods are ready on other nodes, and the longest time
    without an acknowledged write, in ms."""
    leader = cluster.leader()
    others = [name for name in cluster.names if name != leader]
    victim, observer = (leader, others[0]) if kind == "leader" else (others[-1], leader)
    began = time.monotonic()
    command = [cluster.program, "--data-dir", str(cluster.dir), "machine", "kill", victim]
    with Writer(cluster, observer) as writer, subprocess.Popen(command, stdout=subprocess.DEVNULL) as kill:
        while time.monotonic() - began < 120:
            with contextlib.suppress(OSError, http.client.HTTPException):
                pods = ready_pods(cluster, observer, timeout=1)
                if len(pods) == REPLICAS and all(p["spec"]["nodeName"] != victim for p in pods):
                    break
            time.sleep(0.02)
        took = (time.monotonic() - began) * 1e3
        kill.wait()
    cluster.host("machine", "start", victim)
    return took, writer.gap * 1e3


def measure(options, rows, group):
    measured = {}
    with Cluster(options, 3) as cluster:
        cluster.load_image()
        cluster.deploy(APP, REPLICAS)
        cluster.wait_ready(APP, REPLICAS)
        for kind in ("follower", "leader"):
            times, gaps = [], []
            with CpuOfOthers(group) as others:
                for _ in range(options.runs):
                    restore(cluster)
                    took, gap = power_off(cluster, kind)
                    times.append(took)
                    gaps.append(gap)
                    print(f"   {kind}: {took:.0f} ms, no write for {gap:.0f} ms", flush=True)
            measured[kind] = [summary(samples, "ms", others, worst=True) for samples in (times, gaps)]
    peer = options.peers.run("swarm-three", slow=True, REPS="3")
    for kind, (ours, gap) in measured.items():
        theirs = peer and peer.get(f"{kind} node killed: its tasks run elsewhere")
        rows.add(f"{kind} powered off → its pods run elsewhere", ours, "Swarm", theirs)
        rows.add(f"{kind} powered off → next write acknowledged", gap)
