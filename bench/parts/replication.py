"""Replicated volumes beside DRBD set up by hand. They need a kernel with DRBD, so this runs the
lab's scenario `speed` on User-Mode Linux, and makes rows of what that prints."""

# The same binary runs on three User-Mode Linux 6.12 servers in the test lab. The peer is DRBD on
# dedicated disks, with default settings and protocol C. Rates are the median of three runs, and
# memory is the daemon's anonymous RSS. Appends are measured on a new volume, and again on reused
# blocks after the volume has been filled and emptied. Each server has one slow CPU, so pgbench may
# hide overhead that you would see on real hardware.
#
# Replicated volumes are stored as files on the node's file system, while the DRBD peer has a
# dedicated disk. The first write to each block also commits the node's journal, which doubles the
# number of disk flushes. Pontoon could avoid that by filling new volumes with zeros, but a large
# volume would then take minutes to create. Writes to reused blocks don't have this cost.

# The other modules have no annotations.
# mypy: allow-untyped-calls

import argparse
import re
import subprocess
from pathlib import Path

from load import Cgroup, CpuOfOthers
from table import Table

RATE = re.compile(r"^[\d:]+  (.+), (\S+): (\d+), by hand (\d+), ratio", re.M)
FAILOVER = re.compile(r"from (\d+) power cuts to the next commit: ([\d.]+) s, at worst ([\d.]+) s")
REST = re.compile(r"a daemon with (\d+) copies at rest: ([\d.]+) MB, (.+)")


def run_lab(program: Path) -> str:
    command = ["cargo", "xtask", "lab", "--uml", "--program", str(program), "speed"]
    lines = []
    directory = Path(__file__).parent
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True) as lab:
        for line in lab.stdout or ():
            print(f"   {line}", end="", flush=True)
            lines.append(line)
    if lab.returncode:
        raise subprocess.CalledProcessError(lab.returncode, command)
    return "".join(lines)


def measure(options: argparse.Namespace, rows: Table, group: Cgroup) -> None:
    with CpuOfOthers(group) as others:
        output = run_lab(options.bin / "pontoon")
    rates, failover, rests = RATE.findall(output), FAILOVER.search(output), REST.findall(output)
    if not (rates and failover and rests):
        raise LookupError("the lab's output lacks a result")

    for what, unit, *numbers in rates:
        ours, peer = ((int(number), f"{int(number):,} {unit}", others) for number in numbers)
        name = f"a replicated volume: {what.replace(' 1 clients', ' 1 client')}"
        rows.add(name, ours, "DRBD by hand", peer, more_is_better=True)

    count, median, worst = failover.groups()
    cell = float(median), f"{median} s (worst {worst}, n={count})", others
    rows.add("a replicated volume: writer powered off → next commit", cell)
    for copies, memory, cpu in rests:
        what = f"idle daemon with {copies} {'copy' if copies == '1' else 'copies'}: anonymous RSS"
        rows.add(what, (float(memory), f"{memory} MB, {cpu}", others))
