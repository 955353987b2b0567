"""The time from the creation of replicas until all run, on one and three machines, against Docker Swarm."""

# The busybox image is already on every node. The client uses a watch to detect when the replicas
# are ready.

import concurrent.futures
import time

from cluster import Cluster
from load import CpuOfOthers
from peers import SWARM_ONE
from table import summary

REPEATS = 5
STATE_OBJECTS, STATE_SIZE = 9000, 32 << 10


def start_times(cluster, count, others):
    """The cell of the time from the command until `count` replicas are ready."""
    times = []
    for turn in range(REPEATS):
        app = f"r{count}-{turn}"
        began = time.monotonic()
        cluster.deploy(app, count)
        cluster.wait_ready(app, count)
        times.append((time.monotonic() - began) * 1e3)
        cluster.delete(app)
    return summary(times, "ms", others)


def fill(cluster):
    """Adds about 300 MB of state, on which the time of a start should not depend."""
    path, data = "/api/v1/namespaces/default/configmaps", {"text": "x" * STATE_SIZE}

    def create(number):
        body = {"metadata": {"name": f"state-{number}"}, "data": data}
        cluster.api(cluster.names[0], "POST", path, body=body)

    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(create, range(STATE_OBJECTS)))


def measure(options, rows, group):
    for machines, counts in ((1, (1, 10, 50)), (3, (30, 50))):
        measured = {}
        with Cluster(options, machines) as cluster:
            cluster.load_image()
            start_times(cluster, 1, None)
            for count in counts:
                with CpuOfOthers(group) as others:
                    measured[count] = start_times(cluster, count, others)
            if machines == 1:
                fill(cluster)
                with CpuOfOthers(group) as others:
                    with_state = start_times(cluster, 50, others)
        if machines == 1:
            peer, peer_label = options.peers.run("swarm-one", **SWARM_ONE), "service create --replicas {} "
        else:
            peer, peer_label = options.peers.run("swarm-three", slow=True, REPS="3"), "3 nodes: service create --replicas {} "
        for count, ours in measured.items():
            has_peer = peer and (machines == 1 or count == 30)
            label = f"{count} replica{'s' * (count > 1)} created → running, {machines} node{'s' * (machines > 1)}"
            rows.add(label, ours, "Swarm", peer.get(peer_label.format(count)) if has_peer else None)
        if machines == 1:
            rows.add(f"{label}, beside {STATE_OBJECTS:,} ConfigMaps of {STATE_SIZE >> 10} KiB", with_state)
