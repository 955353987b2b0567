"""A stack with PostgreSQL, and an app that writes to it all the time."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

from cluster import Cluster

STACK = ("--stack", "shop")
# The app logs the token of each acknowledged row.
COMPOSE = r"""
services:
  web:
    image: client:1
    entrypoint:
      - bash
      - -c
      - |
        trap exit INT
        export PGCONNECT_TIMEOUT=5
        insert="insert into orders (filler) select string_agg(md5(random()::text), '')
          from generate_series(1, 200) returning token;"
        while sleep 0.5; do
          while sleep 0.05; do echo "$$insert"; done | psql "$$DATABASE_URL" -qAt -v ON_ERROR_STOP=1
        done >> "$$PGDATA/writes"
    stop_grace_period: 0s
    volumes: ["log:/var/lib/postgresql/data"]
volumes: {log: {}}
"""


class Shop:
    """Its pods run on workers, so that killing a manager leaves them running."""

    def __init__(self, cluster: Cluster, images: Path, major: int) -> None:
        self.cluster = cluster
        self.manager: str = cluster.managers[0]
        self.workers: list[str] = cluster.names[len(cluster.managers) :]
        for name in cluster.managers:
            self.run("node", "drain", name)
        for name in self.workers:
            for archive in ("postgres.tar", "postgres18.tar"):
                cluster.on(name, "image", "load", str(images / archive))
            cluster.on(name, "image", "tag", "postgres:17", "client:1")

        self.db("add", f"postgres:{major}")
        self.sql(
            "create table orders (token uuid primary key default gen_random_uuid(), filler text)"
        )
        self.sql("set role none", "alter system set track_commit_timestamp = on")
        self.restart_database("INT")
        project = cluster.dir.parent / "shop"
        project.mkdir()
        (project / "compose.yaml").write_text(COMPOSE)
        self.run("deploy", str(project))
        self.wait_for_a_write()

    def run(self, *arguments: str) -> str:
        return str(self.cluster.on(self.manager, *arguments))

    def db(self, *arguments: str) -> str:
        return self.run("db", *arguments, *STACK)

    def sql(self, *statements: str, server: str = "postgres") -> str:
        commands = [word for statement in statements for word in ("-c", statement)]
        return self.run("db", "connect", server, *STACK, "--", "-XqAt", *commands).strip()

    def wait_until(self, condition: Callable[[], object], description: str) -> None:
        self.cluster.wait_until(condition, description, pause=0.5)

    def has_copy(self) -> bool:
        return json.loads(self.db("ls", "-o", "json"))["databases"][0]["copy"] is not None

    def windows(self) -> list[tuple[datetime, datetime]]:
        recovery = json.loads(self.db("ls", "-o", "json"))["databases"][0]["recovery"]
        windows = recovery["windows"] if recovery else []
        return [
            (datetime.fromisoformat(it["from"]), datetime.fromisoformat(it["until"]))
            for it in windows
        ]

    def can_restore_after(self, time: datetime) -> bool:
        return any(end > time for _, end in self.windows())

    def acknowledged(self) -> list[str]:
        return self.run("exec", "shop_web", "--", "sh", "-c", 'cat "$PGDATA/writes"').split()

    def tokens(self, server: str = "postgres") -> set[str]:
        return set(self.sql("select token from orders", server=server).split())

    def commit_times(self) -> dict[str, datetime]:
        rows = self.sql("select token, pg_xact_commit_timestamp(xmin) from orders").splitlines()
        return {
            token: datetime.fromisoformat(time) for token, time in (row.split("|") for row in rows)
        }

    def wait_for_a_write(self) -> None:
        counts: set[int] = set()

        def has_grown() -> bool:
            counts.add(len(self.acknowledged()))
            return len(counts) > 1

        self.wait_until(has_grown, "the app has written a row")

    def restart_database(self, signal: str) -> None:
        """Sends the server a signal, and waits until its replacement accepts connections."""
        query = "select pg_postmaster_start_time()"
        started = self.sql(query)
        self.run(
            "exec",
            "shop_postgres",
            "--",
            "sh",
            "-c",
            f"(sleep 1; kill -{signal} 1) >/dev/null 2>&1 &",
        )
        self.wait_until(lambda: self.sql(query) != started, "the database has restarted")

    def find_leader(self) -> str:
        """Returns the leader, and sends later commands to another manager."""
        leader = str(json.loads(self.run("status", "-o", "json"))["leader"])
        self.manager = next(name for name in self.cluster.managers if name != leader)
        return leader

    def power_on(self, name: str) -> None:
        self.cluster.host("machine", "start", name)
        self.wait_until(
            lambda: self.cluster.ready_nodes() == len(self.cluster.names), f"{name} is ready"
        )
