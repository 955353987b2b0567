"""Times each everyday operation through each interface, with a small input and ten times as much.

The figures of a row are those of the small and the large input. Commands that change a stack
include the time for which they watch its new replicas.
"""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import itertools
import re
import shutil
from argparse import ArgumentParser, Namespace
from collections.abc import Iterator
from typing import NamedTuple

import wide_usage
from cluster import Cluster
from load import Cgroup, CpuOfOthers
from table import Table
from wide_clients import DAEMON_VARIABLES, Clients
from wide_groups import GROUPS, Group, Operation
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


def usages(
    options: Namespace, cgroup: Cgroup, group: Group, size: int
) -> Iterator[tuple[Operation, Usage | None, CpuOfOthers]]:
    """Runs a group's operations on a new server. One that fails has no usage."""
    home = options.scratch / "wide"
    shutil.rmtree(home, ignore_errors=True)
    with (
        Cluster(options, managers=1, environment=DAEMON_VARIABLES) as cluster,
        contextlib.closing(Relay()) as relay,
    ):
        cluster.load_image()
        clients = Clients(cluster, relay, home)
        group.prepare(clients, size)
        daemon = cluster.daemon(clients.node)
        for operation in group.operations:
            usage = None
            with CpuOfOthers(cgroup) as others:
                try:
                    runs = [run(clients, relay, daemon, operation) for _ in range(options.repeats)]
                    usage = wide_usage.median(runs)
                except RuntimeError as error:
                    print(f"   {title(operation)} has failed with {size:,}: {error}", flush=True)
            yield operation, usage, others


def print_worst(results: list[Result]) -> None:
    slowest = sorted(results, key=lambda result: -result.large.ms)
    outgrowing = [result for result in results if outgrown(result.small, result.large)]
    for heading, chosen in (("Slowest", slowest[:WORST_ROWS]), ("Outgrow their input", outgrowing)):
        print(f"\n{heading}:{'' if chosen else ' none'}")
        for what, small, large in chosen:
            print(f"   {what}: {describe(small, large)} {' '.join(outgrown(small, large))}")


def measure(options: Namespace, rows: Table, cgroup: Cgroup) -> None:
    if missing := [program for program in PROGRAMS if not shutil.which(program)]:
        raise FileNotFoundError(f"install {', '.join(missing)}; see bench/README.md")

    results, failures = [], 0
    for name in options.wide_group or GROUPS:
        group = GROUPS[name]
        chosen = [it for it in group.operations if re.search(options.wide_only, title(it))]
        if not chosen:
            continue
        group = group._replace(operations=chosen)
        size = max(1, round(group.size * options.wide_scale))

        smalls = {operation: usage for operation, usage, _ in usages(options, cgroup, group, size)}
        for operation, large, others in usages(options, cgroup, group, size * FACTOR):
            if not (large and (small := smalls[operation])):
                failures += 1
                continue
            what = f"{size:,} · {size * FACTOR:,} {name}, {title(operation)}"
            rows.add(what, ([small.ms, large.ms], describe(small, large), others))
            results.append(Result(what, small, large))

    print_worst(results)
    if failures:
        raise RuntimeError(f"{failures} operations have failed")
