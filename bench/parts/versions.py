"""The versions of the peers, as the programs that a benchmark runs report them."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

DOCKER = ("Docker", "containerd", "runc")
KUBERNETES = ("kube-apiserver", "etcd")
# The peers of each benchmark that has any.
PEERS = {
    "start": ("crun", "runc"),
    "replicas": DOCKER,
    "failover": DOCKER,
    "memory": DOCKER,
    "scheduling": ("kube-scheduler", *KUBERNETES),
    "docker": (*DOCKER, "Docker CLI"),
    "overlay": DOCKER,
    "proxy": ("nginx", "haproxy"),
    "tunnel": ("wireguard-go",),
    "takeover": ("keepalived",),
    "api": KUBERNETES,
    "operators": KUBERNETES,
    "backup": ("restic",),
    "logs": ("grep",),
    "etcd": ("etcd",),
    "consul": ("Consul",),
    "parked": ("Consul",),
    "dns": ("Consul",),
}
# The peers that do not know `--version`.
OPTIONS = {"nginx": "-v", "haproxy": "-v", "restic": "version"}
VERSION = re.compile(r"\d+\.\d+(?:\.\d+)*")


class Programs(Protocol):
    """Finds the peers that need not be in the PATH."""

    consul: Callable[[], Path | None]
    kube_apiserver: Callable[[], Path | None]


def program(peer: str, programs: Programs) -> Path | str | None:
    """The path of a peer's program, or None if it is missing."""
    match peer:
        case "Consul":
            return programs.consul()
        case "kube-apiserver" | "kube-scheduler":
            apiserver = programs.kube_apiserver()
            return apiserver and apiserver.with_name(peer)
        case "Docker":
            return shutil.which("dockerd")
        case "Docker CLI":
            return shutil.which(os.environ.get("DOCKER_CLI") or "docker")
    return shutil.which(peer)


def of(benchmark: str, programs: Programs) -> list[str]:
    """The name and version of each peer of a benchmark that is present, such as `etcd 3.5.30`."""
    versions = []
    for peer in PEERS.get(benchmark, ()):
        if path := program(peer, programs):
            command = [str(path), OPTIONS.get(peer, "--version")]
            result = subprocess.run(command, capture_output=True, text=True, check=False)
            version = VERSION.search("" if result.returncode else result.stdout + result.stderr)
            versions.append(f"{peer} {version[0] if version else '(unknown version)'}")
    return versions
