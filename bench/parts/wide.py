"""Times each everyday operation through each interface, with a small input and ten times as much.

Commands that change a stack include the time for which they watch its new replicas.
"""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import itertools
import re
import shutil
from argparse import ArgumentParser, Namespace
from typing import NamedTuple

import wide_usage
from cluster import Cluster
from load import Cgroup, CpuOfOthers
from table import Table
from wide_clients import DAEMON_VARIABLES, Clients
from wide_groups import GROUPS, Operation
from wide_relay import Relay
from wide_usage import FACTOR, Usage, describe, outgrown

WORST_ROWS = 10
PROGRAMS = ("time", "curl", "kubectl", "docker", "etcdctl")
RUNS = itertools.count(1)


class Result(NamedTuple):
    what: str
    small: Usage
    large: Usage


def add_options(parser: ArgumentParser) -> None:
    text = f"in `wide`: run only this group, one of {', '.join(GROUPS)} (repeatable)"
    parser.add_argument("--wide-group", action="append", choices=GROUPS, metavar="NAME", help=text)
    text = "in `wide`: run only the operations whose interface and command match"
    parser.add_argument("--wide-only", default="", metavar="REGEX", help=text)
    text = "in `wide`: multiply the sizes by this [default: 1]"
    parser.add_argument("--wide-scale", type=float, default=1, metavar="FACTOR", help=text)


def title(operation: Operation) -> str:
    return f"{operation.interface}: `{operation.command}`"


def chosen(options: Namespace, group: str) -> list[Operation]:
    return [it for it in GROUPS[group].operations if re.search(options.wide_only, title(it))]


def run(clients: Clients, relay: Relay, daemon: int, operation: Operation) -> Usage:
    number = str(next(RUNS))
    command, before, after = (text.replace("RUN", number) for text in operation[1:])
    if before:
        clients.run(before)
    words = clients.command(operation.interface, command)
    usage = wide_usage.measure(words, clients.project, clients.variables, daemon, relay)
    if after:
        clients.run(after)
    return usage


def measure_size(
    options: Namespace, rows: Table, cgroup: Cgroup, name: str, size: int
) -> dict[str, Usage | None]:
    """Runs a group's operations on a new server. One that fails has no usage."""
    home = options.scratch / "wide"
    shutil.rmtree(home, ignore_errors=True)
    usages: dict[str, Usage | None] = {}
    with (
        Cluster(options, managers=1, environment=DAEMON_VARIABLES) as cluster,
        contextlib.closing(Relay()) as relay,
    ):
        cluster.load_image()
        clients = Clients(cluster, relay, home)
        GROUPS[name].prepare(clients, size)
        daemon = cluster.daemon(clients.node)
        for operation in chosen(options, name):
            what = f"{size:,} {name}, {title(operation)}"
            try:
                with CpuOfOthers(cgroup) as others:
                    runs = [run(clients, relay, daemon, operation) for _ in range(options.repeats)]
            except RuntimeError as error:
                print(f"   {what} has failed: {error}", flush=True)
                usages[what] = None
            else:
                usages[what] = usage = wide_usage.median(runs)
                rows.add(what, (usage.ms, describe(usage), others))
    return usages


def print_worst(results: list[Result]) -> None:
    print("\nThe slowest:")
    for result in sorted(results, key=lambda result: -result.large.ms)[:WORST_ROWS]:
        print(f"   {result.what}: {describe(result.large)}")
    for what, small, large in results:
        if figures := outgrown(small, large):
            print(f"Grows faster than its input, in {', '.join(figures)}: {what}")
            print(f"   from {describe(small)}\n   to {describe(large)}")


def measure(options: Namespace, rows: Table, cgroup: Cgroup) -> None:
    if missing := [program for program in PROGRAMS if not shutil.which(program)]:
        raise FileNotFoundError(f"install {', '.join(missing)}; see bench/README.md")

    results, failures = [], 0
    for name in options.wide_group or GROUPS:
        if not chosen(options, name):
            continue
        size = max(1, round(GROUPS[name].size * options.wide_scale))
        smalls = measure_size(options, rows, cgroup, name, size)
        larges = measure_size(options, rows, cgroup, name, size * FACTOR)
        for small, (what, large) in zip(smalls.values(), larges.items(), strict=True):
            if small and large:
                results.append(Result(what, small, large))
            else:
                failures += 1

    print_worst(results)
    if failures:
        raise RuntimeError(f"{failures} operations have failed")
