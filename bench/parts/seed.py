"""Deploys a project with a large `./data` directory, beside `cp -a` of that directory."""

# Uploading a volume's initial files takes several times as long as `cp -a`. The files are hashed on
# both the client and the node, and written to disk on both the manager and the node.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
import random
import shutil
import subprocess
import time
from argparse import Namespace
from pathlib import Path

from cluster import IDLE, IMAGE, Cluster
from load import Cgroup, CpuOfOthers
from scale import read_bytes
from table import Table

FILE_MB = 10
# The smaller size shows whether the memory grows with the data.
SIZES_MB = (500, 5_000)


def write_project(directory: Path, size_mb: int) -> None:
    (directory / "data").mkdir(parents=True)
    generator = random.Random(1)
    for number in range(size_mb // FILE_MB):
        (directory / "data" / str(number)).write_bytes(generator.randbytes(FILE_MB * 10**6))

    # Without this, the time would include watching the new task for crashes.
    deploy = {"update_config": {"monitor": "1ms"}}
    service = {"image": IMAGE, "command": IDLE, "volumes": ["./data:/data"], "deploy": deploy}
    (directory / "compose.yaml").write_text(json.dumps({"services": {"app": service}}))
    subprocess.run(["sync", "--file-system", directory], check=True)


def seconds_to_copy(source: Path, target: Path) -> float:
    """Includes a sync, as Pontoon's upload does."""
    started = time.monotonic()
    subprocess.run(["cp", "-a", source, target], check=True)
    subprocess.run(["sync", "--file-system", target], check=True)
    seconds = time.monotonic() - started
    shutil.rmtree(target)
    return seconds


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    project = options.scratch / "seed"
    for size_mb in SIZES_MB:
        write_project(project, size_mb)
        peer = None
        if not options.no_peers:
            with CpuOfOthers(group) as others:
                seconds = seconds_to_copy(project, options.scratch / "copy")
            peer = (seconds, f"{seconds:.1f} s", others)

        with Cluster(options, managers=1) as cluster:
            cluster.load_image()
            node = cluster.names[0]
            with CpuOfOthers(group) as others:
                started = time.monotonic()
                cluster.on(node, "deploy", str(project))
                seconds = time.monotonic() - started
            peak_mb = read_bytes(f"/proc/{cluster.daemon(node)}/status", "VmHWM") / 1e6

        what = f"first deploy with {size_mb:,} MB in ./data"
        rows.add(what, (seconds, f"{seconds:.1f} s", others), "cp -a", peer)
        rows.add(f"{what}, the daemon's peak RSS", (peak_mb, f"{peak_mb:.0f} MB", others))
        shutil.rmtree(project)
