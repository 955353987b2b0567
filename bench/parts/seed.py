"""Deploys a project with a large `./data` directory: on the server beside `cp -a`, and from a
laptop beside rsync over SSH. The laptop's link adds no latency and has no limit."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
import random
import shutil
import subprocess
import time
from argparse import Namespace
from pathlib import Path

import rsync
from cluster import IDLE, IMAGE, Cluster
from load import Cgroup, CpuOfOthers
from peers import has_peer
from scale import read_bytes
from table import Table

FILE_MB = 10
# The smaller size and count show whether the memory grows with the data.
SIZES_MB = (500, 5_000)
FILE_COUNTS = (1_000, 100_000)
SMALL_FILE_BYTES = 2_000

Cell = tuple[float, str, CpuOfOthers]


def write_project(directory: Path, count: int, file_bytes: int) -> None:
    generator = random.Random(1)
    for number in range(count):
        path = directory / "data" / str(number // 1_000) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(generator.randbytes(file_bytes))

    # Without this, the time would include watching the new task for crashes.
    deploy = {"update_config": {"monitor": "1ms"}}
    service = {"image": IMAGE, "command": IDLE, "volumes": ["./data:/data"], "deploy": deploy}
    (directory / "compose.yaml").write_text(json.dumps({"services": {"app": service}}))


def timed(group: Cgroup, project: Path, *commands: list[str]) -> Cell:
    """Earlier writes are flushed first, so that no command waits for them."""
    subprocess.run(["sync", "--file-system", project], check=True)
    with CpuOfOthers(group) as others:
        started = time.monotonic()
        for command in commands:
            result = subprocess.run(command, capture_output=True, text=True, check=False)
            if result.returncode:
                raise RuntimeError(f"{' '.join(command)}: {result.stderr.strip()}")
        seconds = time.monotonic() - started
    return seconds, f"{seconds:.1f} s", others


def copy(options: Namespace, group: Cgroup, project: Path, is_remote: bool) -> Cell | None:
    """Includes a sync, as Pontoon's upload does."""
    target = options.scratch / "copy"
    sync = ["sync", "--file-system", str(target)]
    if is_remote and has_peer(options, "rsync", rsync.PROGRAMS):
        with rsync.ssh_server(options.scratch / "ssh") as ssh:
            cell = timed(group, project, rsync.command(ssh, project, target), sync)
    elif not is_remote and not options.no_peers:
        cell = timed(group, project, ["cp", "-a", str(project), str(target)], sync)
    else:
        return None
    shutil.rmtree(target)
    return cell


def deploy_command(cluster: Cluster, project: Path, is_remote: bool) -> list[str]:
    node = cluster.names[0]
    if not is_remote:
        return [cluster.program, "--run-dir", str(cluster.run_dir(node)), "deploy", str(project)]

    home = cluster.dir / "laptop"
    home.mkdir()
    server = f"{cluster.machine(node)['address']}:6443"
    cluster.on(node, "kubeconfig", "--server", server, "--file", str(home / "kubeconfig"))
    # Nothing of the user's contexts and proxies, and no daemon on this computer.
    variables = [f"HOME={home}", f"KUBECONFIG={home}/kubeconfig"]
    variables += [f"PONTOON_RUN_DIR={home}/none", f"PONTOON_DATA_DIR={home}/none"]
    return ["env", "--ignore-environment", *variables, cluster.program, "deploy", str(project)]


def peak(cluster: Cluster, others: CpuOfOthers) -> Cell:
    megabytes = read_bytes(f"/proc/{cluster.daemon(cluster.names[0])}/status", "VmHWM") / 1e6
    return megabytes, f"{megabytes:.0f} MB", others


def first_deploys(options: Namespace, rows: Table, group: Cgroup, size_mb: int) -> None:
    project = options.scratch / "seed"
    write_project(project, size_mb // FILE_MB, FILE_MB * 10**6)
    what = f"first deploy with {size_mb:,} MB in ./data"
    for is_remote in (False, True):
        peer = copy(options, group, project, is_remote)
        with Cluster(options, managers=1) as cluster:
            cluster.load_image()
            ours = timed(group, project, deploy_command(cluster, project, is_remote))
            if is_remote:
                rows.add(f"{what}, from a laptop", ours, "rsync over SSH", peer)
            else:
                rows.add(what, ours, "cp -a", peer)
                rows.add(f"{what}, the daemon's peak RSS", peak(cluster, ours[2]))
    shutil.rmtree(project)


def unchanged_deploy(options: Namespace, rows: Table, group: Cgroup, count: int) -> None:
    project = options.scratch / "seed"
    write_project(project, count, SMALL_FILE_BYTES)
    with Cluster(options, managers=1) as cluster:
        cluster.load_image()
        deploy = deploy_command(cluster, project, is_remote=False)
        rows.add(f"first deploy with {count:,} files in ./data", timed(group, project, deploy))

        # A new daemon has none of the first deploy's memory.
        cluster.host("machine", "kill", *cluster.names)
        cluster.host("machine", "start", *cluster.names)
        cluster.wait_until(lambda: cluster.ready_nodes() == 1, "the node is ready")
        in_replica = ("exec", "seed_app", "--", "true")
        cluster.wait_until(lambda: cluster.on(cluster.names[0], *in_replica) == "", "the app runs")

        what = f"unchanged deploy with {count:,} files in ./data"
        ours = timed(group, project, deploy)
        rows.add(what, ours)
        rows.add(f"{what}, the daemon's peak RSS", peak(cluster, ours[2]))
    shutil.rmtree(project)


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    for size_mb in SIZES_MB:
        first_deploys(options, rows, group, size_mb)
    for count in FILE_COUNTS:
        unchanged_deploy(options, rows, group, count)
