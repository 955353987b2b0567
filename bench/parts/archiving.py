"""Runs pgbench with and without point-in-time recovery, and times a base backup and a restore.

`$PONTOON_POSTGRES_IMAGE` is an archive with the image postgres:17, as from `docker save`.
"""

# pgbench runs for 60 s without archiving and then with it, and the result is the median of three
# rounds. The base backup and the restore are timed once. Pontoon runs PostgreSQL 17 in a container,
# while pgBackRest runs it directly on the host. Both sides compress and encrypt their backups, and
# store them on the same disk. Each base backup follows a run of pgbench and a checkpoint, and
# counts until its WAL is archived too.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
import os
import re
import statistics
import time
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path

from cluster import Cluster
from load import Cgroup, CpuOfOthers
from peers import has_peer
from pgbackrest import PROGRAMS, PgBackRest
from table import Table

STACK = ("--stack", "bench")
# About 750 MB.
SCALE = 50
CLIENTS = 4
# Three rounds of archiving.
LOAD_SECONDS = 60
LOAD = ("-c", str(CLIENTS), "-T", str(LOAD_SECONDS), "-M", "prepared")


class Database:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def run(self, *arguments: str) -> str:
        return str(self.cluster.on(self.cluster.names[0], *arguments))

    def sql(self, query: str) -> str:
        as_superuser = ("-XAtq", "-c", "SET ROLE NONE", "-c", query)
        return self.run("db", "connect", *STACK, "postgres", "--", *as_superuser).strip()

    def pgbench(self, *arguments: str) -> str:
        command = ("pgbench", "-U", "postgres", *arguments, "app")
        return self.run("exec", "bench_postgres", "--", *command)

    def transactions_per_second(self) -> float:
        # Each run then starts by writing full pages to the WAL.
        self.sql("CHECKPOINT")
        output = self.pgbench(*LOAD)
        return float(re.findall(r"^tps = ([\d.]+)", output, re.M)[0])

    def windows(self) -> int:
        listed = json.loads(self.run("db", "ls", *STACK, "-o", "json"))
        recovery = listed["databases"][0]["recovery"]
        return len(recovery["windows"]) if recovery else 0

    def has_slot(self) -> bool:
        return self.sql("SELECT count(*) FROM pg_replication_slots") != "0"

    def wait_until(self, condition: Callable[[], bool], description: str) -> None:
        self.cluster.wait_until(condition, description, pause=0.1)

    def start_archiving(self, windows: int) -> float:
        """Returns the seconds from the first round until this many recovery windows exist."""
        self.sql("CHECKPOINT")
        self.run("db", "pitr", "on", *STACK, "--yes")
        self.wait_until(self.has_slot, "archiving has started")
        started = time.monotonic()
        self.wait_until(lambda: self.windows() >= windows, "the base backup has finished")
        return time.monotonic() - started

    def stop_archiving(self) -> None:
        self.run("db", "pitr", "off", *STACK, "--yes")
        self.wait_until(lambda: not self.has_slot(), "archiving has stopped")


def measure_peer() -> tuple[float, float]:
    """Returns pgBackRest's seconds for the backup and for the restore."""
    with PgBackRest() as peer:
        peer.fill(SCALE)
        peer.run("pgbench", *LOAD)
        backup_seconds = peer.back_up()
        peer.run("pgbench", *LOAD)
        return backup_seconds, peer.restore()


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    image = os.environ.get("PONTOON_POSTGRES_IMAGE")
    if not image:
        raise FileNotFoundError("set PONTOON_POSTGRES_IMAGE to an archive with postgres:17")
    with_peer = has_peer(options, "pgBackRest", PROGRAMS)

    password = {"RESTIC_PASSWORD": "a password for the benchmark"}
    with Cluster(options, managers=1, environment=password) as cluster:
        database = Database(cluster)
        database.run("image", "load", str(Path(image).resolve()))
        # Before the database exists, so that no dump runs beside the measurements.
        database.run("backup", "setup", str(options.scratch / "archive"))
        database.run("db", "add", "postgres:17", *STACK)
        database.wait_until(lambda: database.windows() == 1, "the first window exists")
        database.run("backup", "now")
        database.stop_archiving()
        database.pgbench("-i", "-q", "-s", str(SCALE))

        plain, archived, base_seconds = [], [], []
        with CpuOfOthers(group) as others:
            for repeat in range(options.repeats):
                database.stop_archiving()
                plain.append(database.transactions_per_second())
                base_seconds.append(database.start_archiving(windows=repeat + 2))
                archived.append(database.transactions_per_second())

            started = time.monotonic()
            database.run("db", "restore", *STACK, "--yes")
            restore_seconds = time.monotonic() - started

    ours, without = (statistics.median(results) for results in (archived, plain))
    rows.add(
        f"pgbench with {CLIENTS} clients and point-in-time recovery",
        (ours, f"{ours:,.0f}/s", others),
        "without it",
        (without, f"{without:,.0f}/s", others),
        more_is_better=True,
    )
    with CpuOfOthers(group) as peers_others:
        peer_backup, peer_restore = measure_peer() if with_peer else (None, None)
    for what, seconds, peer in (
        ("first base backup", base_seconds[0], peer_backup),
        (f"restore with {LOAD_SECONDS} s of pgbench's WAL", restore_seconds, peer_restore),
    ):
        rows.add(
            f"pgbench scale {SCALE}: {what}",
            (seconds, f"{seconds:.1f} s", others),
            "pgBackRest",
            peer and (peer, f"{peer:.1f} s", peers_others),
        )
