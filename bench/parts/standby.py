"""A PostgreSQL standby: the time without writes in a power cut and a switchover, and pgbench.

`$PONTOON_POSTGRES_IMAGE` is an archive with the image postgres:17, as from `docker save`.
"""

# Each side gets three new machines: two for the servers, and one for the client. All three are
# Pontoon's managers or etcd's members, so a power cut may also hit their leader. The time without
# writes is the longest time between two commits of one client, which tries one every 10 ms.
#
# Pontoon runs PostgreSQL and the client in containers, on the stack's overlay network, and encrypts
# the replication. The peers run directly on the machines, without encryption.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
import os
import random
import time
from argparse import Namespace
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

import postgres_peers
from cluster import Cluster
from load import Cgroup, CpuOfOthers
from peers import has_peer
from postgres_client import CLIENTS, Client, Writes
from table import Table, summary

STACK = ("--stack", "bench")
CLIENT_FILE = """
services:
  client:
    image: client:1
    entrypoint: [sleep, "86400"]
    tmpfs: [/var/lib/postgresql/data]
    deploy:
      placement:
        constraints: [node.hostname=={node}]
"""
# A commit that returns within this time after a power cut may have happened before it.
SETTLE_SECONDS = 0.5
POLL_SECONDS = 0.25
# Patroni can need minutes to bring an old primary back.
RETURN_SECONDS = 600
PATRONI_TIMINGS = {
    "fastest": postgres_peers.FASTEST_TIMINGS,
    "default": postgres_peers.DEFAULT_TIMINGS,
}

Cell = tuple[float, str, CpuOfOthers]


class Pair(Protocol):
    """Two servers, and whatever decides which one is the primary."""

    cluster: Cluster
    client: Client

    def ready_primary(self) -> str | None:
        """The primary's machine, if the standby could take over."""

    def switch_over(self, primary: str) -> None: ...

    def power_on(self, name: str) -> None: ...


class Pontoon:
    def __init__(self, cluster: Cluster, image: Path, scratch: Path) -> None:
        self.cluster = cluster
        # Commands run on the client's machine, once that is known.
        self.machine: str = cluster.names[0]
        self.run("image", "load", str(image))
        self.run("image", "tag", "postgres:17", "client:1")
        self.run("db", "add", "postgres:17", *STACK)
        self.run("db", "standby", "add", *STACK)

        standby = self.standby()
        [self.machine] = set(cluster.names) - {standby["primaryNode"], standby["standbyNode"]}
        project = scratch / "standby-client"
        project.mkdir()
        (project / "compose.yaml").write_text(CLIENT_FILE.format(node=self.machine))
        self.run("deploy", str(project), "--name", "bench")
        run_dir = str(cluster.run_dir(self.machine))
        self.client = Client([cluster.program, "--run-dir", run_dir, "exec", "bench_client", "--"])

    def run(self, *arguments: str) -> str:
        return str(self.cluster.on(self.machine, *arguments))

    def standby(self) -> dict[str, str]:
        [database] = json.loads(self.run("db", "ls", *STACK, "-o", "json"))["databases"]
        return dict(database["standby"])

    def ready_primary(self) -> str | None:
        standby = self.standby()
        return standby["primaryNode"] if standby["state"] == "ready" else None

    def switch_over(self, primary: str) -> None:
        self.run("db", "switchover", *STACK)

    def power_on(self, name: str) -> None:
        self.cluster.host("machine", "start", name)


@dataclass
class Samples:
    others: CpuOfOthers
    transactions_per_second: list[float] = field(default_factory=list)
    switchover_seconds: list[float] = field(default_factory=list)
    power_cut_seconds: list[float] = field(default_factory=list)

    def throughput(self) -> Cell:
        return self.cell(self.transactions_per_second, "tps")

    def switchover(self) -> Cell:
        return self.cell(self.switchover_seconds, "s", worst=True)

    def power_cut(self) -> Cell:
        return self.cell(self.power_cut_seconds, "s", worst=True)

    def cell(self, values: list[float], unit: str, worst: bool = False) -> Cell:
        median, text, _ = summary(values, unit, self.others, worst)
        return median, text, self.others


def wait_until_ready(pair: Pair) -> str:
    """Returns the primary's machine."""
    primary = None

    def is_ready() -> bool:
        nonlocal primary
        primary = pair.ready_primary()
        return primary is not None

    pair.cluster.wait_until(is_ready, "the standby can take over", POLL_SECONDS, RETURN_SECONDS)
    return str(primary)


def wait_for_a_write(pair: Pair, writes: Writes) -> None:
    after = time.monotonic() + SETTLE_SECONDS
    pair.cluster.wait_until(lambda: writes.last > after, "a commit has returned")


def time_without_writes(pair: Pair, writes: Writes, event: Callable[[str], object]) -> float:
    """`event` gets the primary's machine."""
    primary = wait_until_ready(pair)
    wait_for_a_write(pair, writes)
    # At any time between two heartbeats.
    time.sleep(random.random())
    writes.longest_gap = 0
    event(primary)
    wait_for_a_write(pair, writes)
    return writes.longest_gap


def run_pgbench(client: Client, options: Namespace) -> list[float]:
    client.create_tables()
    return [client.transactions_per_second(options.seconds) for _ in range(options.repeats)]


def measure_pair(name: str, pair: Pair, options: Namespace, group: Cgroup) -> Samples:
    def switch_over(primary: str) -> None:
        pair.switch_over(primary)
        # Commits may wait again while the old primary becomes the standby.
        wait_until_ready(pair)

    def power_off(primary: str) -> None:
        powered_off.append(primary)
        pair.cluster.host("machine", "kill", primary)

    powered_off: list[str] = []
    wait_until_ready(pair)
    with CpuOfOthers(group) as others:
        samples = Samples(others, run_pgbench(pair.client, options))
        with pair.client.writing() as writes:
            for _ in range(options.runs):
                samples.switchover_seconds.append(time_without_writes(pair, writes, switch_over))
                print(f"   {name}, switchover: {samples.switchover_seconds[-1]:.2f} s", flush=True)

            for _ in range(options.runs):
                samples.power_cut_seconds.append(time_without_writes(pair, writes, power_off))
                print(f"   {name}, power cut: {samples.power_cut_seconds[-1]:.2f} s", flush=True)
                pair.power_on(powered_off.pop())
    return samples


def measure_patroni(options: Namespace, group: Cgroup) -> dict[str, Samples]:
    """Returns the samples by the name of the timings."""
    samples = {}
    if has_peer(options, "Patroni", postgres_peers.PATRONI_PROGRAMS):
        for name, timings in PATRONI_TIMINGS.items():
            with postgres_peers.machines(options) as machines:
                patroni = postgres_peers.Patroni(machines, timings)
                samples[name] = measure_pair(f"Patroni ({name})", patroni, options, group)
    return samples


def measure_by_hand(options: Namespace, group: Cgroup) -> Samples | None:
    if not has_peer(options, "PostgreSQL", postgres_peers.POSTGRES_PROGRAMS):
        return None
    with postgres_peers.machines(options) as machines:
        client = postgres_peers.replicate_by_hand(machines)
        with CpuOfOthers(group) as others:
            return Samples(others, run_pgbench(client, options))


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    image = os.environ.get("PONTOON_POSTGRES_IMAGE")
    if not image:
        raise FileNotFoundError("set PONTOON_POSTGRES_IMAGE to an archive with postgres:17")

    with Cluster(options, managers=3) as cluster:
        pontoon = Pontoon(cluster, Path(image).resolve(), options.scratch)
        ours = measure_pair("Pontoon", pontoon, options, group)
    by_hand = measure_by_hand(options, group)
    patroni = measure_patroni(options, group)

    for what, cell in (
        ("PostgreSQL's primary powered off", Samples.power_cut),
        ("a PostgreSQL switchover", Samples.switchover),
    ):
        for name, peer in patroni.items():
            row = f"{what}: time without writes, beside Patroni's {name} timings"
            rows.add(row, cell(ours), "Patroni", cell(peer))
        if not patroni:
            rows.add(f"{what}: time without writes", cell(ours))

    what = f"pgbench with {CLIENTS} clients and a synchronous standby"
    theirs = by_hand and by_hand.throughput()
    rows.add(what, ours.throughput(), "by hand", theirs, more_is_better=True)
    if patroni:
        theirs = patroni["default"].throughput()
        row = f"{what}, beside Patroni"
        rows.add(row, ours.throughput(), "Patroni", theirs, more_is_better=True)
