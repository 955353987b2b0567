"""Patroni with etcd, and synchronous replication set up by hand, as the peers of a standby.

PostgreSQL runs directly on the first two of three machines, and the client on the third.
"""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import http.client
import json
import os
import shutil
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from cluster import Cluster
from postgres_client import Client

POSTGRES_PROGRAMS = ("initdb", "setpriv")
PATRONI_PROGRAMS = ("patroni", "etcd", *POSTGRES_PROGRAMS)
# PostgreSQL refuses to run as root.
USER = "nobody"
AS_USER = ("setpriv", f"--reuid={USER}", "--regid=nogroup", "--clear-groups")
ACCESS_RULES = ["local all all trust", "host all all all trust", "host replication all all trust"]
PATRONI_PORT = 8008
ETCD_PORT = 2379
ETCD_PEER_PORT = 2380
# Patroni has no address that moves, and resets no connections. So its client tries both servers,
# and the writer gives up on a silent one after a second.
CLIENT_OPTIONS = "target_session_attrs=read-write"
WRITER_OPTIONS = "tcp_user_timeout=1000 keepalives_idle=1 keepalives_interval=1"


@dataclass(frozen=True)
class Timings:
    """Patroni's settings, in seconds."""

    ttl: int
    loop_wait: int
    retry_timeout: int


DEFAULT_TIMINGS = Timings(ttl=30, loop_wait=10, retry_timeout=10)
# Patroni raises any lower value to these.
FASTEST_TIMINGS = Timings(ttl=20, loop_wait=1, retry_timeout=3)


class Machines:
    """Runs programs on machines that are in no cluster. The programs end with their machines."""

    def __init__(self, cluster: Cluster, home: Path) -> None:
        self.cluster = cluster
        self.home = home
        self.servers: list[str] = cluster.names[:2]
        self.addresses: dict[str, str] = {
            name: cluster.machine(name)["address"] for name in cluster.names
        }
        self.bin_dir = Path(shutil.which("initdb") or "initdb").resolve().parent
        self.processes: list[subprocess.Popen[bytes]] = []

    def prefix(self, name: str) -> list[str]:
        ssh = [self.cluster.program, "--data-dir", str(self.cluster.dir), "machine", "ssh", name]
        environment = [f"PATH={self.bin_dir}:{os.environ['PATH']}", f"HOME={self.home}"]
        return [*ssh, "--", *AS_USER, "env", "--ignore-environment", "--chdir=/", *environment]

    def run(self, name: str, *command: str) -> None:
        subprocess.run([*self.prefix(name), *command], stdout=subprocess.DEVNULL, check=True)

    def start(self, name: str, *command: str) -> None:
        with (self.home / f"{name}-{command[0]}.log").open("a") as log:
            process = subprocess.Popen(
                [*self.prefix(name), *command], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.processes.append(process)

    def client(self) -> Client:
        hosts = ",".join(self.addresses[name] for name in self.servers)
        url = f"DATABASE_URL=host={hosts} user=postgres dbname=postgres {CLIENT_OPTIONS}"
        return Client([*self.prefix(self.cluster.names[2]), url], WRITER_OPTIONS)


@contextlib.contextmanager
def machines(options: Namespace) -> Iterator[Machines]:
    # Only root can enter the benchmark's own directory.
    with tempfile.TemporaryDirectory(prefix="pontoon-postgres-") as directory:
        home = Path(directory)
        shutil.chown(home, USER)
        with Cluster(options, managers=3, form_cluster=False) as cluster:
            all_three = Machines(cluster, home)
            try:
                yield all_three
            except (TimeoutError, RuntimeError):
                for log in sorted(home.glob("*.log")):
                    print(f"   {log.name}:\n{log.read_text()[-2000:]}")
                raise
        for process in all_three.processes:
            process.wait()


def replicate_by_hand(machines: Machines) -> Client:
    """Starts a primary and a synchronous standby, with nothing that watches them."""
    primary, standby = machines.servers
    client = machines.client()

    def start(name: str) -> None:
        settings = ("listen_addresses=*", "unix_socket_directories=", "synchronous_standby_names=*")
        options = (f"--{setting}" for setting in settings)
        machines.start(name, "postgres", "-D", str(machines.home / name), *options)

    machines.run(primary, "initdb", "-U", "postgres", "-A", "trust", str(machines.home / primary))
    (machines.home / primary / "pg_hba.conf").write_text("\n".join(ACCESS_RULES))
    start(primary)
    machines.cluster.wait_until(lambda: client.sql("SELECT 1"), "the primary runs", pause=0.25)

    source = ("-h", machines.addresses[primary], "-U", "postgres", "--checkpoint=fast")
    machines.run(standby, "pg_basebackup", *source, "-R", "-D", str(machines.home / standby))
    start(standby)
    machines.cluster.wait_until(
        lambda: client.sql("SELECT sync_state FROM pg_stat_replication") == "sync",
        "the standby is synchronous",
        pause=0.25,
    )
    return client


class Patroni:
    """Two members in synchronous mode, and etcd with its default timings on all three machines."""

    def __init__(self, machines: Machines, timings: Timings) -> None:
        self.machines = machines
        self.cluster = machines.cluster
        self.client = machines.client()
        for name in machines.servers:
            self.config_path(name).write_text(json.dumps(self.config(name, timings)))
        for name in self.cluster.names:
            self.start_programs(name)

    def config_path(self, name: str) -> Path:
        return self.machines.home / f"{name}.yaml"

    def config(self, name: str, timings: Timings) -> dict[str, object]:
        addresses = self.machines.addresses
        api = f"{addresses[name]}:{PATRONI_PORT}"
        shared = {"use_pg_rewind": True, "pg_hba": ACCESS_RULES}
        return {
            "scope": "bench",
            "name": name,
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"hosts": [f"{address}:{ETCD_PORT}" for address in addresses.values()]},
            "bootstrap": {
                "dcs": {**asdict(timings), "synchronous_mode": True, "postgresql": shared}
            },
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": f"{addresses[name]}:5432",
                "connect_address": f"{addresses[name]}:5432",
                "data_dir": str(self.machines.home / name),
                "bin_dir": str(self.machines.bin_dir),
                "pgpass": str(self.machines.home / f"{name}.pgpass"),
                "parameters": {"unix_socket_directories": ""},
                "basebackup": {"checkpoint": "fast"},
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
            },
        }

    def start_programs(self, name: str) -> None:
        addresses = self.machines.addresses
        peers = {one: f"http://{address}:{ETCD_PEER_PORT}" for one, address in addresses.items()}
        url = f"http://{addresses[name]}:{ETCD_PORT}"
        self.machines.start(
            name,
            "etcd",
            f"--name={name}",
            f"--data-dir={self.machines.home / name}.etcd",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls={peers[name]}",
            f"--initial-advertise-peer-urls={peers[name]}",
            f"--initial-cluster={','.join(f'{one}={peer}' for one, peer in peers.items())}",
        )
        if name in self.machines.servers:
            self.machines.start(name, "patroni", str(self.config_path(name)))

    def request(self, name: str, path: str, body: dict[str, str] | None = None) -> int:
        """Returns the status of the response."""
        address = self.machines.addresses[name]
        connection = http.client.HTTPConnection(address, PATRONI_PORT, timeout=60)
        with contextlib.closing(connection):
            text = json.dumps(body) if body else None
            connection.request("POST" if body else "GET", path, text)
            return connection.getresponse().status

    def ready_primary(self) -> str | None:
        for primary, standby in (self.machines.servers, reversed(self.machines.servers)):
            if self.request(primary, "/primary") == self.request(standby, "/synchronous") == 200:
                return primary
        return None

    def switch_over(self, primary: str) -> None:
        [standby] = set(self.machines.servers) - {primary}
        status = self.request(primary, "/switchover", {"leader": primary, "candidate": standby})
        if status != 200:
            raise RuntimeError(f"Patroni has answered the switchover with {status}")

    def power_on(self, name: str) -> None:
        self.cluster.host("machine", "start", name)
        # A machine's process IDs start at 1 again, so another program may have this one.
        (self.machines.home / name / "postmaster.pid").unlink(missing_ok=True)
        self.start_programs(name)
