"""Runs the peers' benchmark scripts, each once, and parses the results that they print."""

import os
import pathlib
import re
import shutil
import subprocess
from argparse import Namespace
from collections.abc import Iterable

from table import format_number

# The settings of the script `swarm-one`, which several benchmarks use, but which runs once.
SWARM_ONE = {"REPS": "3", "COUNTS": "1 10 50 100"}
# dockerd sets these, and leaves them: packets between local machines would then pass through the host's rules.
BRIDGE_FILTERS = pathlib.Path("/proc/sys/net/bridge")
RESULT = re.compile(r"^(.*?)\s+median ([\d.]+) (\S+)\s+\(min ([\d.]+), max ([\d.]+), n=(\d+)\)", re.M)


def has_peer(options: Namespace, name: str, programs: Iterable[str]) -> bool:
    """Whether to measure a peer that needs these programs. Fails if it's required but missing."""
    missing = ", ".join(program for program in programs if not shutil.which(program))
    if missing and not options.no_peers:
        if options.require_peers:
            raise FileNotFoundError(f"{name} needs {missing}; see `bench/peers/newest`")
        print(f"   peer {name}: skipped; it needs {missing}")
    return not (missing or options.no_peers)


class Peers:
    """The scripts in the directory `bench/peers`."""

    def __init__(self, root, options):
        self.source = root / "bench/peers"
        self.target = root / "target"
        self.debian11 = root / "crates/api/consul/clients/debian11"
        self.scratch = options.scratch
        self.enabled = not options.no_peers
        self.slow = options.slow
        self.required, self.saved = options.require_peers, options.peer_results
        self.results = {}

    def run(self, name, slow=False, **environment):
        """The results of a script. Prints the reason and returns None if it is skipped."""
        if not self.enabled or (slow and not self.slow):
            if slow and self.enabled:
                print(f"   peer {name}: skipped, because it takes minutes; --slow runs it")
            return None
        if name not in self.results:
            self.results[name] = self.run_script(name, environment)
        return self.results[name]

    def consul(self):
        """The path of Consul: `$PONTOON_CONSUL`, in the PATH, or Debian 11's package. Prints the reason and returns None if there is none."""
        if not self.enabled:
            return None
        if named := os.environ.get("PONTOON_CONSUL") or shutil.which("consul"):
            return pathlib.Path(named)
        unpacked = self.scratch / "debian11"
        result = subprocess.run([self.debian11, unpacked], capture_output=True, text=True, check=False)
        if result.returncode:
            print(f"   peer consul: cannot get Debian's package: {(result.stdout + result.stderr).strip()[-300:]}")
            return None
        return unpacked / "root/usr/bin/consul"

    def kube_apiserver(self):
        """The path of kube-apiserver: `$PONTOON_KUBE_APISERVER` or in the PATH. Prints the reason and returns None if it cannot run."""
        if not self.enabled:
            return None
        program = os.environ.get("PONTOON_KUBE_APISERVER") or shutil.which("kube-apiserver")
        if program and shutil.which("etcd"):
            return pathlib.Path(program)
        print("   peer kube-apiserver: skipped; it needs $PONTOON_KUBE_APISERVER, the path of the program, and `etcd` in the PATH (Debian's package etcd-server)")
        return None

    def run_script(self, name, environment):
        """Runs a script, and returns its results, even if it has failed, unless peers are required."""
        saved = self.saved and self.saved / name
        if saved and saved.exists():
            return Results(saved.read_text(), self.required)
        print(f"   peer {name} runs …", flush=True)
        filters = {setting.name: setting.read_text() for setting in BRIDGE_FILTERS.glob("bridge-nf-call-*")}
        result = subprocess.run(
            [self.source / f"{name}.sh"], capture_output=True, text=True,
            env={**os.environ, **environment}, check=False,
        )
        for setting in BRIDGE_FILTERS.glob("bridge-nf-call-*"):
            setting.write_text(filters.get(setting.name, "0"))
        text = result.stdout + result.stderr
        is_complete = not result.returncode and "no samples" not in text
        if self.required and not is_complete:
            raise RuntimeError(f"the peer {name} has failed: {text.strip()[-2000:]}")
        if saved and is_complete:
            self.saved.mkdir(exist_ok=True)
            saved.write_text(text)
        if result.returncode:
            print(f"   peer {name}: failed with exit code {result.returncode}: {text.strip()[-300:]}")
        return Results(text, self.required)


class Results:
    """The parsed output of a script, and the share of all cores that other processes used meanwhile."""

    def __init__(self, text, required):
        self.text, self.required = text, required
        self.by_label = {m[1]: m.groups()[1:] for m in RESULT.finditer(text)}
        share = re.search(r"others (\d+)%", text)
        self.share = int(share[1]) if share else 0

    def get(self, label):
        """The cell of the result whose label starts with `label`, or None."""
        for key, (median, unit, low, high, count) in self.by_label.items():
            if key.startswith(label):
                median, low, high = (float(number) for number in (median, low, high))
                return median, f"{format_number(median)} {unit} ({format_number(low)}..{format_number(high)}, n={count})", self
        if self.required:
            raise LookupError(f"the peer's output has no result labelled {label!r}")
        print(f"   the peer's output has no result labelled {label!r}")
        return None
