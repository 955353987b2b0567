"""Memory and idle CPU usage of managers, workers and pod shims, against dockerd, containerd and its shims."""

# Memory is measured 45 s after the last change, in a cluster with 3 managers and 1 worker. The peer
# is a single Swarm manager that's either empty or running 50 tasks, so the rows for a worker or for
# 12 pods favor Pontoon. Docker's API has a row with one node and 50 tasks on both sides.
#
# Each node has a separate copy of the binary, as it would on a real server. Non-anonymous RSS
# consists of pages from that binary, which the kernel can reclaim. Shims on the same node share
# most of their pages, so the shim result uses PSS.
#
# Treat the results for idle nodes as the best case, because the binary's link order comes from
# profiling the same cluster setup. RSS grows as you use more features, such as encryption, IPv6 or
# backups.
#
# Manager memory covers a full node, even when the peer is just etcd. The heap holds recent store
# revisions, an hour of Events, and partly used pages left over from peak load. About two thirds of
# the RSS is the binary's code and data, which profile-guided optimization makes larger.

import os
import re
import statistics
import time

from cluster import Cluster
from load import CpuOfOthers
from peers import SWARM_ONE

SECONDS = 30
PODS = 48


def memory_mb(pid, fields=("Rss", "Pss")):
    """(RSS, PSS) of a process in MB, or other fields of its `smaps_rollup`."""
    lines = dict(line.split(":") for line in open(f"/proc/{pid}/smaps_rollup").readlines()[1:])
    return tuple(int(lines[field].split()[0]) / 1024 for field in fields)


def cpu_seconds(pid):
    """The CPU time of a process."""
    fields = open(f"/proc/{pid}/stat").read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def idle(cluster):
    """Measures the daemons for SECONDS without requests. Returns the means of (RSS in MB, anonymous part in MB, CPU in % of a core) by role."""
    time.sleep(15)
    pids = {name: cluster.daemon(name) for name in cluster.names}
    leader = cluster.leader()
    before = {name: cpu_seconds(pid) for name, pid in pids.items()}
    time.sleep(SECONDS)
    by_role = {}
    for name, pid in pids.items():
        role = "leader" if name == leader else "other manager" if name in cluster.managers else "worker"
        share = (cpu_seconds(pid) - before[name]) / SECONDS * 100
        by_role.setdefault(role, []).append((*memory_mb(pid, ("Rss", "Anonymous")), share))
    return {role: [statistics.mean(column) for column in zip(*nodes)] for role, nodes in by_role.items()}


def swarm(options):
    """The cells of the memory of Docker's daemons, without tasks and with 50, and of a shim."""
    peer = options.peers.run("swarm-one", **SWARM_ONE)
    line = r"{}: dockerd RSS (\d+) kB, containerd RSS (\d+) kB, shims (\d+) RSS sum (\d+) kB, PSS sum (\d+) kB"
    matches = [re.search(line.format(state), peer.text) for state in ("one-node swarm idle", "with 50 containers")] if peer else []
    if not matches or None in matches:
        return {}
    empty, full = ([int(number) / 1024 for number in match.groups()] for match in matches)
    daemons = lambda sizes: (sum(sizes[:2]), f"{sizes[0]:.0f} + {sizes[1]:.0f} MB", peer)
    rss, pss = (size / int(matches[1][3]) for size in full[3:])
    return {"empty": daemons(empty), "full": daemons(full), "shim": (pss, f"{pss:.2f} MB (RSS {rss:.1f})", peer)}


def measure(options, rows, group):
    with Cluster(options, 3, workers=1, own_programs=True) as cluster:
        cluster.load_image()
        with CpuOfOthers(group) as others:
            measured = {"empty": idle(cluster)}
            cluster.deploy("idle", PODS)
            cluster.wait_ready("idle", PODS)
            measured["full"] = idle(cluster)
            shims = [memory_mb(pid) for pid in cluster.shims()]
    peer = swarm(options)
    for state, roles in measured.items():
        pods = "no pods" if state == "empty" else f"{PODS // 4} pods a node"
        for role, (rss, anonymous, share) in sorted(roles.items()):
            text = f"{rss:.1f} MB ({anonymous:.1f} anonymous), {share:.2f} % of a core"
            rows.add(f"{role}, idle, {pods}: RSS", (rss, text, others), "dockerd + containerd", peer.get(state))
    rss, pss = (statistics.mean(column) for column in zip(*shims))
    text = f"{pss:.2f} MB (RSS {rss:.1f}), n={len(shims)}"
    rows.add("a pod's shim: PSS", (pss, text, others), "containerd's shim", peer.get("shim"))
