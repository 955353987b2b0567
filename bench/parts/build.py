"""Builds beside BuildKit, and the time from a changed line to three nodes."""

# The build context contains 500 files of 4 KiB each, and the Dockerfile has two `COPY` and two
# `RUN` steps. The "changed" builds edit one line that only affects the last two steps. BuildKit is
# always invoked with `docker build`.

# The other modules have no annotations.
# mypy: allow-untyped-calls

import argparse
import http.client
import os
import random
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from cluster import IMAGE, TIMEOUT, Cluster
from docker import DOCKER
from load import CpuOfOthers
from table import Table, summary

RUNS = 10
FILES = 500
FILE_BYTES = 4096
KINDS = ("first", "unchanged", "changed")
HOST = "site.test"
DOCKERFILE = f"""FROM {IMAGE}
COPY lib /lib/app
RUN busybox cat /lib/app/* > /bundle
COPY page /www/index.html
RUN busybox cp /www/index.html /www/copy.html
CMD trap exit TERM; busybox httpd -f -p 8080 -h /www & wait
"""
COMPOSE = f"""name: site
services:
  web:
    build: .
    x-ports: ["{HOST}:8080/http"]
    deploy: {{replicas: 3}}
"""


def write_context(directory: Path) -> None:
    seeded = random.Random(1)
    (directory / "lib").mkdir()
    for number in range(FILES):
        (directory / "lib" / str(number)).write_text(seeded.randbytes(FILE_BYTES // 2).hex())
    (directory / "Dockerfile").write_text(DOCKERFILE)
    (directory / "compose.yaml").write_text(COMPOSE)
    change(directory)


def change(directory: Path) -> str:
    """Changes one line, and returns it."""
    line = str(time.time())
    (directory / "page").write_text(line)
    return line


def milliseconds(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return (time.monotonic() - began) * 1e3


def measure_builds(options: argparse.Namespace, rows: Table, group: object, context: Path) -> None:
    cells = {}
    with Cluster(options, 1) as cluster:
        cluster.load_image()
        node = cluster.names[0]
        host = ["--host", f"unix://{cluster.run_dir(node) / 'docker.sock'}"]

        def docker(*args: str) -> None:
            variables = {**os.environ, "DOCKER_BUILDKIT": "1"}
            subprocess.run([DOCKER, *host, *args], env=variables, capture_output=True, check=True)

        def with_docker() -> None:
            docker("build", "--quiet", "--tag", "site:1", str(context))

        def with_pontoon() -> None:
            cluster.on(node, "build", "--tag", "site:1", str(context))

        for client, build in (("docker", with_docker), ("pontoon", with_pontoon)):
            for kind in KINDS:
                samples = []
                with CpuOfOthers(group) as others:
                    for _ in range(RUNS):
                        if kind == "first":
                            docker("builder", "prune", "--all", "--force")
                        if kind == "changed":
                            change(context)
                        samples.append(milliseconds(build))
                cells[client, kind] = summary(samples, "ms", others)

    peer = options.peers.run("docker-build", N=str(RUNS), BASE=IMAGE, CONTEXT=str(context))
    for (client, kind), cell in cells.items():
        theirs = peer and peer.get(f"{kind} build")
        rows.add(f"`{client} build` of {FILES} files, {kind}", cell, "BuildKit", theirs)


def page(address: str) -> str:
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT)
    connection.request("GET", "/", headers={"Host": HOST})
    text = connection.getresponse().read().decode()
    connection.close()
    return text


def measure_deployment(
    options: argparse.Namespace, rows: Table, group: object, context: Path
) -> None:
    with Cluster(options, 3) as cluster:
        cluster.load_image()
        node = cluster.names[0]
        addresses = [cluster.machine(name)["address"].split("/")[0] for name in cluster.names]
        cluster.on(node, "deploy", str(context))

        def serves(line: str) -> bool:
            # Each proxy asks the three tasks in turn.
            return all(page(address) == line for address in addresses for _ in range(3))

        def has_succeeded() -> bool:
            return "Succeeded" in cluster.on(node, "stack", "ls")

        served, ended = [], []
        with CpuOfOthers(group) as others:
            for _ in range(RUNS):
                line, began = change(context), time.monotonic()
                cluster.on(node, "deploy", "--detach", str(context))
                cluster.wait_until(lambda new=line: serves(new), "all nodes serve the new line")
                served.append((time.monotonic() - began) * 1e3)
                cluster.wait_until(has_succeeded, "the deployment has succeeded")
                ended.append((time.monotonic() - began) * 1e3)

    rows.add("a changed line → 3 nodes serve it, with the build", summary(served, "ms", others))
    rows.add("a changed line → its deployment has succeeded", summary(ended, "ms", others))


def measure(options: argparse.Namespace, rows: Table, group: object) -> None:
    # docker does not look for its plugins in the PATH.
    if buildx := shutil.which("docker-buildx"):
        plugins = options.scratch / "docker-config/cli-plugins"
        plugins.mkdir(parents=True)
        (plugins / "docker-buildx").symlink_to(buildx)
        os.environ["DOCKER_CONFIG"] = str(plugins.parent)

    with tempfile.TemporaryDirectory() as directory:
        write_context(Path(directory))
        measure_builds(options, rows, group, Path(directory))
        measure_deployment(options, rows, group, Path(directory))
