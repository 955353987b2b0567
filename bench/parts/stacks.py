"""The daemon's CPU usage and memory with 10 and 100 idle stacks on one server."""

# Each stack has one replica with a domain. The daemon is measured once it has stopped looking for
# the listeners of new replicas, which takes five minutes. Memory includes what the first deploy of
# each stack leaves for a while: its events, and its revisions in the store.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster import IMAGE, Cluster
from load import Cgroup, CpuOfOthers
from memory import cpu_seconds, memory_mb
from table import Table, joined, series

SIZES = (10, 100)
REST_SECONDS, MEASURED_SECONDS = 330, 60
DEPLOYS_AT_ONCE = 4
COMPOSE = """
name: {name}
services:
  web:
    image: {image}
    command: [sh, -c, "echo started; exec busybox httpd -f -p 8000 -h /bin"]
    stop_grace_period: 0s
    environment: {{VERSION: "{version}"}}
    x-ports: ["{name}.test:8000/http"]
    deploy: {{update_config: {{monitor: 1ms}}}}
"""


class Usage(NamedTuple):
    cpu_percent: float
    anonymous_mb: float


def deploy(cluster: Cluster, scratch: Path, name: str, version: int = 0) -> None:
    """Deploys a small site. Each version replaces its replica."""
    project = scratch / name
    project.mkdir(exist_ok=True)
    (project / "compose.yaml").write_text(COMPOSE.format(name=name, image=IMAGE, version=version))
    cluster.on(cluster.names[0], "deploy", str(project))


def idle_usage(daemon: int) -> Usage:
    before = cpu_seconds(daemon)
    time.sleep(MEASURED_SECONDS)
    percent = (cpu_seconds(daemon) - before) / MEASURED_SECONDS * 100
    return Usage(percent, memory_mb(daemon, ("Anonymous",))[0])


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    names = [f"site{number}" for number in range(max(SIZES))]
    results = []
    with Cluster(options, 1) as cluster, CpuOfOthers(group) as others:
        cluster.load_image()
        for start, end in zip((0, *SIZES), SIZES, strict=False):
            with ThreadPoolExecutor(DEPLOYS_AT_ONCE) as pool:
                list(pool.map(partial(deploy, cluster, options.scratch), names[start:end]))
            time.sleep(REST_SECONDS)
            results.append(idle_usage(cluster.daemon(cluster.names[0])))

    what = f"{joined(SIZES)} idle stacks"
    percents, megabytes = zip(*results, strict=True)
    rows.add(f"{what}: the daemon's CPU usage", series(percents, "% of a core", others))
    rows.add(f"{what}: the daemon's anonymous memory", series(megabytes, "MB", others))
    each = (megabytes[-1] - megabytes[0]) * 1024 / (SIZES[-1] - SIZES[0])
    rows.add("an idle stack: the daemon's anonymous memory", (each, f"{each:.0f} KB", others))
