"""A cluster whose database is on a replicated volume, and a client that records its rows."""

import contextlib
import itertools
import json
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from clusters import join, wait_for_nodes
from machines import Server, foreign_program, run, until
from servers import SHARE, Lab, check, check_equal, say
from workloads import CORE, DATABASE_PORT, run_database, sql

CLAIM = "data-database-0"
COPIES = "/var/lib/pontoon/replicas"
#: Where the file system begins in a copy's image, in MiB.
DATA_OFFSET = 256
#: An emulated server would otherwise be taken for dead whenever it is busy.
OPTIONS = "--max-round-trip 200"
#: The copies lie on a disk whose cache is the server's memory, so that a power cut loses all that
#: was not flushed.
FORGETFUL_DISK = f"""
    truncate -s 6G /root/disk
    mkfs.ext4 -q -E lazy_itable_init=1,lazy_journal_init=1 /root/disk
    mkdir -p {COPIES}
    echo '/root/disk {COPIES} ext4 loop,noinit_itable 0 0' >> /etc/fstab
    systemctl daemon-reload
    mount {COPIES}
"""


@dataclass
class Cluster:
    """Servers 1 and 2 are workers, and begin with the copies. Server 3 is the manager."""

    lab: Lab
    #: The script that prepares a worker's disk, and the options of all daemons.
    disk: str = FORGETFUL_DISK
    options: str = OPTIONS

    @property
    def manager(self) -> Server:
        return self.lab.servers[2]

    @property
    def workers(self) -> list[Server]:
        return self.lab.servers[:2]

    def set_up(self) -> None:
        """Installs the cluster and the database, unless they are there."""
        self.lab.require_kernel()
        if len(self.lab.running()) < 3 or not self.manager.succeeds("pontoon status"):
            if len(self.lab.running()) < 3:
                self.lab.down()
            self.lab.up(3)
            self.manager.sh(f"/lab/pontoon install {self.options}")
            for worker in self.workers:
                worker.sh(self.disk)
                join(self.manager, worker, "worker", options=self.options)
            wait_for_nodes(self.manager)
            self.manager.sh("pontoon node drain server3")

        run_database(self.lab, self.manager, storage_class="replicated")
        self.sql("CREATE TABLE IF NOT EXISTS rows (id bigint PRIMARY KEY, filling text)")
        self.heal()
        # The image's first start edits pg_hba.conf, and does not flush it.
        self.roles()[0].sh("sync")

    def sql(self, statement: str) -> str:
        return sql(self.lab, self.manager, statement)

    def volume(self, claim: str = CLAIM) -> Any:
        name = self.manager.get(f"{CORE}/persistentvolumeclaims/{claim}")["spec"].get("volumeName")
        check(name, f"{claim} has no volume")
        return self.manager.get(f"/api/v1/persistentvolumes/{name}")

    def replication(self, claim: str = CLAIM) -> Any:
        return json.loads(self.volume(claim)["metadata"]["annotations"]["pontoon.io/replication"])

    def roles(self, claim: str = CLAIM) -> tuple[Server, Server]:
        """The writer and the mirror."""
        record, named = self.replication(claim)["record"], {it.name: it for it in self.lab.servers}
        return named[record["writer"]], named[record["mirror"]]

    def image(self, claim: str = CLAIM) -> str:
        return f"{COPIES}/{self.volume(claim)['metadata']['name']}/image"

    def check_mirrored(self, claim: str = CLAIM) -> bool:
        state = self.replication(claim)
        record, reports = state["record"], state.get("reports", {})
        said = [reports.get(record[role], {}) for role in ("writer", "mirror")]
        is_mirrored = record["phase"] == "mirrored" and "recovery" not in state
        agree = all(
            (it.get("epoch"), it.get("status")) == (record["epoch"], "inSync") for it in said
        )
        check(is_mirrored and agree, json.dumps(state))
        return True

    def heal(self) -> None:
        """Boots what is off, and waits for the database and two current copies."""
        self.lab.up(3)
        until(
            "the database writes",
            lambda: self.sql("INSERT INTO numbers DEFAULT VALUES RETURNING id"),
        )
        until("the volume is mirrored", self.check_mirrored)

    def scale(self, replicas: int) -> None:
        path = "/apis/apps/v1/namespaces/default/statefulsets/database"
        self.manager.request("PATCH", path, {"spec": {"replicas": replicas}})
        until("the pods are counted", lambda: len(self.pods()) == replicas)

    def pods(self) -> list[Any]:
        return list(self.manager.get(f"{CORE}/pods?labelSelector=app=database")["items"])

    def check_copies(self) -> None:
        """Checks the tables and their indexes, the file system, and that the copies are equal."""
        root = self.lab.tool("images/debian13/root")
        program = foreign_program(root, "usr/lib/postgresql/17/bin/pg_amcheck")
        # The tests' image lacks the extension.
        files = [it.relative_to(root) for it in root.glob("usr/*/postgresql/17/*/amcheck*")]
        run("tar", "-cf", SHARE / "amcheck.tar", "-C", root, *files)
        self.roles()[0].mount_share()
        self.roles()[0].sh("tar -xf /lab/amcheck.tar -C /proc/$(pgrep -ox postgres)/root")

        options = ["--install-missing", "--heapallindexed", "--parent-check"]
        subprocess.run([*program, *options, address(self.manager)], check=True)

        self.scale(0)
        writer, image = self.roles()[0], self.image()
        mounted = image.replace("/image", "/mount")
        read = f"dd if={image} bs=1M skip={DATA_OFFSET} iflag=direct status=none | md5sum"
        writer.sh(f"fsfreeze --freeze {mounted}")
        try:
            for server in self.roles():
                server.sh(f"e2fsck -fn '{image}?offset={DATA_OFFSET << 20}'")
            first, second = (server.sh(read) for server in self.roles())
        finally:
            writer.sh(f"fsfreeze --unfreeze {mounted}")
        check_equal("the mirror's checksum", second, first)

        self.scale(1)
        self.heal()
        say("pg_amcheck and e2fsck find nothing, and the copies are equal")


def address(server: Server, seconds: int = 40) -> str:
    """A session ends when its server has been silent for that long."""
    timeouts = "connect_timeout=2&keepalives_idle=1&keepalives_interval=1"
    timeouts += f"&tcp_user_timeout={seconds * 1000}"
    place = f"postgres:secret@{server.address}:{DATABASE_PORT}/postgres"
    return f"postgresql://{place}?sslmode=disable&{timeouts}"


@dataclass
class Client:
    """Inserts rows through each server. The sessions through the workers are patient, so they
    outlast a pause, and write to a database that is cut off. The third finds its successor."""

    cluster: Cluster
    #: The rows that the database has acknowledged, each with the time.
    rows: dict[int, float] = field(default_factory=dict)
    numbers: Iterator[int] = field(default_factory=lambda: itertools.count(time.time_ns()))
    stop: threading.Event = field(default_factory=threading.Event)
    sessions: dict[str, subprocess.Popen[str]] = field(default_factory=dict)

    @contextlib.contextmanager
    def running(self) -> Iterator["Client"]:
        servers = self.cluster.lab.servers
        threads = [threading.Thread(target=self.write, args=[it]) for it in servers]
        for thread in threads:
            thread.start()
        try:
            yield self
        finally:
            self.stop.set()
            for thread in threads:
                while thread.is_alive():
                    for session in self.sessions.values():
                        session.kill()
                    thread.join(0.1)

    def write(self, server: Server) -> None:
        root = self.cluster.lab.tool("images/debian13/root")
        psql = foreign_program(root, "usr/lib/postgresql/17/bin/psql")
        place = address(server, 2) if server == self.cluster.manager else address(server)
        command = [*psql, "-XAtq", "--set=ON_ERROR_STOP=1", place]
        pipe, quiet = subprocess.PIPE, subprocess.DEVNULL
        while not self.stop.wait(0.2):
            session = subprocess.Popen(
                command, stdin=pipe, stdout=pipe, stderr=quiet, text=True, bufsize=1
            )
            self.sessions[server.name] = session
            with contextlib.suppress(BrokenPipeError), session:
                self.insert_rows(session)

    def insert_rows(self, session: subprocess.Popen[str]) -> None:
        assert session.stdin and session.stdout
        while not self.stop.wait(0.1):
            row = next(self.numbers)
            session.stdin.write(
                f"INSERT INTO rows VALUES ({row}, repeat('x', 500)) RETURNING id;\n"
            )
            if session.stdout.readline().strip() != str(row):
                return
            self.rows[row] = time.monotonic()

    def wait_for_rows(self) -> None:
        count = len(self.rows)
        until("rows are written", lambda: len(self.rows) >= count + 5)

    def longest_gap(self, since: float) -> float:
        times = [since, *sorted(at for at in list(self.rows.values()) if at > since)]
        return max((after - before for before, after in itertools.pairwise(times)), default=0)

    def lost_rows(self) -> set[int]:
        acknowledged = set(self.rows)
        query = "SELECT id FROM rows UNION SELECT 0"
        stored = until("the database answers", lambda: self.cluster.sql(query))
        return acknowledged - set(map(int, stored.split()))


@contextlib.contextmanager
def deaf(server: Server, *others: Server) -> Iterator[None]:
    """The server gets no packets from the others."""
    senders = ", ".join(other.address for other in others)
    rule = f"type filter hook prerouting priority -400; ip saddr {{ {senders} }} drop"
    server.sh(f"nft 'table ip accident {{ chain input {{ {rule}; }}; }}'")
    try:
        yield
    finally:
        if server.pid():
            server.sh("nft destroy table ip accident")
