"""PostgreSQL on this computer with pgBackRest, as the peer of point-in-time recovery."""

import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

PROGRAMS = ("pgbackrest", "initdb", "pg_ctl", "pgbench", "psql")
# PostgreSQL refuses to run as root.
USER = "nobody"
# Like Pontoon, it compresses with zstd, encrypts, and may use every core.
CONFIG = """[global]
repo1-path={home}/repository
repo1-cipher-type=aes-256-cbc
repo1-cipher-pass=a password for the benchmark
repo1-bundle=y
repo1-retention-full=1
compress-type=zst
process-max={cores}
start-fast=y
lock-path={home}
spool-path={home}
log-level-file=off
[bench]
pg1-path={home}/data
pg1-socket-path={home}
"""


class PgBackRest:
    def __enter__(self) -> "PgBackRest":
        self.home = Path(tempfile.mkdtemp(prefix="pontoon-pgbackrest-"))
        shutil.chown(self.home, USER)
        (self.home / "config").write_text(CONFIG.format(home=self.home, cores=os.cpu_count()))
        return self

    def __exit__(self, *_: object) -> None:
        if (self.home / "data/postmaster.pid").exists():
            self.run("pg_ctl", "stop", "--mode", "immediate")
        shutil.rmtree(self.home)

    def run(self, *command: str) -> str:
        environment = {
            "PATH": os.environ["PATH"],
            "PGDATA": str(self.home / "data"),
            "PGHOST": str(self.home),
            "PGDATABASE": "postgres",
            "PGBACKREST_CONFIG": str(self.home / "config"),
            "PGBACKREST_STANZA": "bench",
        }
        return subprocess.check_output(command, user=USER, env=environment, cwd="/", text=True)

    def start(self, *settings: str) -> None:
        settings += ("listen_addresses=''", f"unix_socket_directories={self.home}")
        options = " ".join(f"-c {setting}" for setting in settings)
        self.run("pg_ctl", "start", "--log", str(self.home / "log"), "--options", options)

    def fill(self, scale: int) -> None:
        self.run("initdb")
        self.start()
        self.run("pgbench", "-i", "-q", "-s", str(scale))
        self.run("pg_ctl", "stop")
        self.start("archive_mode=on", "archive_command='pgbackrest archive-push %p'")
        self.run("pgbackrest", "stanza-create")

    def back_up(self) -> float:
        """Returns the seconds of the first backup."""
        # The WAL of the load must not be waiting to be archived.
        self.run("pgbackrest", "check")
        self.run("psql", "-XAtc", "CHECKPOINT")
        started = time.monotonic()
        self.run("pgbackrest", "backup", "--type=full")
        return time.monotonic() - started

    def restore(self) -> float:
        """Returns the seconds until a restored server has replayed all WAL and accepts writes."""
        # Like `db restore`, this first archives the latest commits.
        started = time.monotonic()
        self.run("pgbackrest", "check")
        archive_seconds = time.monotonic() - started
        self.run("pg_ctl", "stop")
        shutil.rmtree(self.home / "data")

        started = time.monotonic()
        self.run("pgbackrest", "restore")
        self.start()
        while self.run("psql", "-XAtc", "SELECT pg_is_in_recovery()").strip() == "t":
            time.sleep(0.1)
        return archive_seconds + time.monotonic() - started
