"""Creates, runs and removes a container: the example `start_latency` against `crun run` and `runc run`."""

# Each container runs busybox `true` in its own network namespace and cgroups, without a daemon.

import re
import subprocess

from load import CpuOfOthers


def measure(options, rows, group):
    with CpuOfOthers(group) as others:
        program = options.bin / "examples/start_latency"
        out = subprocess.run([program, "100"], capture_output=True, text=True, check=True).stdout
    print("   " + out.strip().replace("\n", "\n   "))
    match = re.search(r"^all\s+median\s+([\d.]+)\s+min\s+([\d.]+)\s+p90\s+([\d.]+)", out, re.M)
    median, low, high = map(float, match.groups())
    ours = median, f"{median:.1f} ms (min {low:.1f}, p90 {high:.1f}, n=100)", others
    peer = options.peers.run("oci-runtimes", RUNS="50")
    for name in ("crun", "runc") if peer else ("",):
        rows.add("container, create → running → removed", ours, name, peer and peer.get(f"{name} run, default spec"))
