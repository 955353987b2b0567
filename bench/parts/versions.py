"""The versions of the peers, as the programs that a benchmark runs report them."""

import os
import platform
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
    "kubernetes": ("kubelet", *KUBERNETES, "containerd", "runc"),
    "docker": (*DOCKER, "Docker CLI"),
    "build": (*DOCKER, "Docker CLI", "docker-buildx"),
    "seed": ("rsync",),
    "overlay": DOCKER,
    "proxy": ("nginx", "haproxy", "traefik", "caddy"),
    "tunnel": ("wireguard-go",),
    "takeover": ("keepalived",),
    "api": KUBERNETES,
    "operators": KUBERNETES,
    "backup": ("restic",),
    "archiving": ("pgbackrest",),
    "standby": ("patroni", "etcd"),
    "logs": ("grep",),
    "etcd": ("etcd",),
    "consul": ("Consul",),
    "parked": ("Consul",),
    "dns": ("Consul",),
}
# The peers that do not know `--version`.
OPTIONS = {
    "nginx": "-v",
    "haproxy": "-v",
    "traefik": "version",
    "caddy": "version",
    "restic": "version",
    "docker-buildx": "version",
    "pgbackrest": "version",
}
# Releases that the peers' makers have published, and that neither Debian nor conda-forge had when
# this list was written. The results name each peer that is older.
PUBLISHED = {
    "Consul": "1.22",
    "containerd": "2.2",
    "Docker": "29",
    "etcd": "3.6",
    "haproxy": "3.3",
    "kube-apiserver": "1.36",
    "kube-scheduler": "1.36",
    "kubelet": "1.36",
}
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


def of(benchmark: str, programs: Programs, requires_all: bool = False) -> list[str]:
    """The name and version of each peer of a benchmark that is present, such as `etcd 3.5.30`."""
    versions = []
    for peer in PEERS.get(benchmark, ()):
        if path := program(peer, programs):
            command = [str(path), OPTIONS.get(peer, "--version")]
            result = subprocess.run(command, capture_output=True, text=True, check=False)
            version = VERSION.search("" if result.returncode else result.stdout + result.stderr)
            versions.append(f"{peer} {version[0] if version else '(unknown version)'}")
        elif requires_all:
            raise FileNotFoundError(f"the peer {peer} is missing: `bench/peers/newest` gets it")
    return versions


def newer_release(peer: str) -> str | None:
    """A release that is known to be newer than a peer such as `etcd 3.5.30`."""
    name, _, version = peer.rpartition(" ")
    if name not in PUBLISHED:
        return None
    measured, published = ([*map(int, text.split("."))] for text in (version, PUBLISHED[name]))
    return PUBLISHED[name] if measured < published else None


def machine() -> str:
    """This computer's processors, memory and kernel."""
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.M)
    cpu = model[1] if model else platform.machine()
    memory_gb = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return f"{os.cpu_count()} x {cpu}, {memory_gb:.0f} GiB, Linux {platform.release()}"
