"""Whether a server's memory and disk usage level off during many deploys of one stack."""

# Each deploy replaces a replica that has written to its log. The run has five parts. A result is
# the peak of one part, because the store's log and the allocator grow and shrink in cycles.
#
# Three things grow by design until they reach a limit: events are kept for an hour, the store keeps
# 10,000 revisions, and the history 5,000 changes. So a run of under 90 minutes may not level off.
# Old logs are kept until they fill `log-budget`, which is lowered here so that they reach it.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import subprocess
import time
from argparse import Namespace
from collections.abc import Sequence
from typing import NamedTuple

from cluster import Cluster
from load import Cgroup, CpuOfOthers
from memory import memory_mb
from stacks import deploy
from table import Table, joined

PARTS = 5
SAMPLES_PER_PART = 50
# The most by which the last part may exceed the earlier ones.
GROWTH_MAX = 0.05


class Sample(NamedTuple):
    memory_mb: float
    disk_mb: float


def levels_off(peaks: Sequence[float]) -> bool:
    return peaks[-1] <= max(peaks[:-1]) * (1 + GROWTH_MAX)


def sample(cluster: Cluster) -> Sample:
    node = cluster.names[0]
    data = cluster.dir / "machines" / node / "data"
    # `du` fails if a replica's files disappear meanwhile, but still prints the total.
    usage = subprocess.run(["du", "-skx", data], capture_output=True, text=True, check=False)
    anonymous = memory_mb(cluster.daemon(node), ("Anonymous",))[0]
    return Sample(anonymous, int(usage.stdout.split()[0]) / 1024)


def run_part(cluster: Cluster, options: Namespace, versions: range) -> Sample:
    """Deploys these versions, and returns the peaks."""
    samples = []
    for version in versions:
        deploy(cluster, options.scratch, "site", version)
        if (versions[-1] - version) % max(1, len(versions) // SAMPLES_PER_PART) == 0:
            samples.append(sample(cluster))
    return Sample(*map(max, zip(*samples, strict=True)))


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    size = max(1, options.deploys // PARTS)
    ends = range(size, size * PARTS + 1, size)
    peaks = []
    with Cluster(options, 1) as cluster, CpuOfOthers(group) as others:
        cluster.load_image()
        cluster.on(cluster.names[0], "settings", "set", "log-budget=1Mi")
        began = time.monotonic()
        for end in ends:
            peak = run_part(cluster, options, range(end - size, end))
            peaks.append(peak)
            progress = f"{end:,} deploys in {(time.monotonic() - began) / 60:.0f} min"
            usage = f"{peak.memory_mb:.1f} MB of memory, {peak.disk_mb:.1f} MB on disk"
            print(f"   {progress}: {usage}", flush=True)

    names = ("the daemon's anonymous memory", "the data directory")
    for name, figures in zip(names, zip(*peaks, strict=True), strict=True):
        text = f"{joined(figures)} MB, {'level' if levels_off(figures) else 'still growing'}"
        rows.add(f"{joined(ends)} deploys of one stack: {name}", (list(figures), text, others))
