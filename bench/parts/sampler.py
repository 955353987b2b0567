"""What it costs a node to sample 110 pods, and how long a scrape takes."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import argparse
import statistics
import time

from cluster import Cluster
from load import Cgroup, CpuOfOthers
from table import Table

PODS = 110
# Three rounds of samples.
SECONDS = 30
SCRAPES = 20
PATHS = ("/metrics/cadvisor", "/metrics/resource", "/stats/summary")


def scrape(cluster: Cluster, path: str) -> bytes:
    """Reads a path of the node's API through the Kubernetes API, which adds a TLS handshake."""
    node = cluster.names[0]
    with cluster.request(node, "GET", f"/api/v1/nodes/{node}/proxy{path}") as response:
        return bytes(response.read())


def sampling_seconds(cluster: Cluster) -> float:
    """The CPU time that the sampler has used."""
    lines = scrape(cluster, "/metrics").splitlines()
    return next(
        float(line.split()[1])
        for line in lines
        if line.startswith(b"pontoon_sampler_cpu_seconds_total")
    )


def scrape_ms(cluster: Cluster, path: str) -> float:
    start = time.monotonic()
    scrape(cluster, path)
    return (time.monotonic() - start) * 1000


def measure(options: argparse.Namespace, rows: Table, group: Cgroup) -> None:
    with Cluster(options, 1) as cluster:
        cluster.load_image()
        cluster.deploy("idle", PODS)
        cluster.wait_ready("idle", PODS)
        # New containers are sampled more often.
        time.sleep(10)
        with CpuOfOthers(group) as others:
            before = sampling_seconds(cluster)
            time.sleep(SECONDS)
            share = (sampling_seconds(cluster) - before) / SECONDS * 100
            times = {
                path: statistics.median(scrape_ms(cluster, path) for _ in range(SCRAPES))
                for path in PATHS
            }
    rows.add(f"sampling {PODS} pods: CPU", (share, f"{share:.2f} % of a core", others))
    for path, median in times.items():
        rows.add(f"a scrape of `{path}` with {PODS} pods", (median, f"{median:.1f} ms", others))
