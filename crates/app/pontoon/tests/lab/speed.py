"""The benchmark of replicated volumes, beside DRBD set up by hand on a disk of its own.

`bench/parts/replication.py` reads what it prints.
"""

import random
import re
import statistics
import time
from collections.abc import Callable
from functools import partial

from accidents import database_under_load, writer_loses_power
from machines import Server, foreign_program, run, until
from replicas import Cluster
from servers import Lab, say
from workloads import CORE, DATABASE_PORT, create, database_container, expose, sql

REPEATS = 3
LOAD_SECONDS = 5
POWER_CUTS = 3
MORE_VOLUMES = 10
REST_SECONDS = 20
# What a filled volume leaves for its database.
SPARE_MIB = 32
BY_HAND_PORT = DATABASE_PORT + 1
BY_HAND_MOUNT = "/mnt/by-hand"
BY_HAND_RESOURCE = """
resource by-hand {{
    device minor 0;
    disk {disk};
    meta-disk internal;
    net {{ protocol C; }}
    floating 192.0.2.1:7788;
    floating 192.0.2.2:7788;
}}
"""


def set_up_by_hand(cluster: Cluster) -> None:
    """Runs a second database on the writer's node, with DRBD's defaults."""
    writer = cluster.roles()[0]
    for server in cluster.workers:
        resource = BY_HAND_RESOURCE.format(disk=server.sh("lsblk -dnpo NAME | grep db$"))
        server.sh("cat > /etc/drbd.d/by-hand.res", stdin=resource)
        server.sh("drbdadm --force create-md by-hand; drbdadm up by-hand")
    writer.sh(
        f"""
        drbdadm wait-connect by-hand
        drbdadm new-current-uuid --clear-bitmap by-hand/0
        drbdadm primary by-hand
        mkfs.ext4 -q -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 /dev/drbd0
        mount --mkdir /dev/drbd0 {BY_HAND_MOUNT}
        mkdir {BY_HAND_MOUNT}/data
        """
    )

    volume = {"name": "data", "hostPath": {"path": f"{BY_HAND_MOUNT}/data"}}
    spec = {"nodeName": writer.name, "containers": [database_container()], "volumes": [volume]}
    create(cluster.manager, f"{CORE}/pods", "by-hand", spec)
    expose(cluster.manager, "by-hand", 5432, BY_HAND_PORT)
    until("the database answers", lambda: sql(cluster.lab, writer, "SELECT 1", BY_HAND_PORT))


def pgbench(lab: Lab, server: Server, port: int, *options: str) -> str:
    program = foreign_program(lab.tool("images/debian13/root"), "usr/lib/postgresql/17/bin/pgbench")
    address = f"postgresql://postgres:secret@{server.address}:{port}/postgres?sslmode=disable"
    return run(*program, *options, address)


def transactions(lab: Lab, server: Server, port: int, clients: int) -> float:
    report = pgbench(lab, server, port, f"-c{clients}", f"-T{LOAD_SECONDS}", "-Mprepared")
    return float(re.findall(r"tps = ([\d.]+)", report)[0])


def writes(server: Server, directory: str, count: int, options: str) -> float:
    """The blocks that dd writes to a new file in a second."""
    file = f"$(mktemp {directory}/filling.XXXXXX)"
    report = server.sh(f"dd if=/dev/zero of={file} count={count} {options} 2>&1; sync")
    return count / float(re.findall(r"copied, ([\d.]+) s", report)[0])


def fill_and_empty(server: Server, directory: str) -> None:
    """Writes nearly all free blocks once, and removes the benchmark's files."""
    free_mib = int(server.sh(f"df --block-size=1M --output=avail {directory}").split()[1])
    writes(server, directory, free_mib - SPARE_MIB, "bs=1M conv=fsync")
    server.sh(f"rm {directory}/filling.*; sync")


def compare(what: str, ours: Callable[[], float], peer: Callable[[], float]) -> None:
    turns = [(ours(), peer()) for _ in range(REPEATS)]
    first, second = (statistics.median(side) for side in zip(*turns, strict=True))
    say(f"{what}: {first:.0f}, by hand {second:.0f}, ratio {first / second:.2f}")


def measure_files(cluster: Cluster) -> None:
    """The first write to a block of an image also changes the node's own file system. So the files
    stay until the end, and each gets new blocks."""
    writer = cluster.roles()[0]
    directories = (cluster.image().replace("/image", "/mount"), BY_HAND_MOUNT)
    appends = [partial(writes, writer, it, 500, "bs=8k oflag=dsync") for it in directories]
    large_files = [partial(writes, writer, it, 32, "bs=1M conv=fsync") for it in directories]
    compare("synchronous appends of 8 KiB, /s", *appends)
    compare("a large file, MiB/s", *large_files)

    for directory in directories:
        fill_and_empty(writer, directory)
    compare("synchronous appends of 8 KiB to reused blocks, /s", *appends)


def measure_database(cluster: Cluster) -> None:
    lab, writer = cluster.lab, cluster.roles()[0]
    ports = (DATABASE_PORT, BY_HAND_PORT)
    for port in ports:
        pgbench(lab, writer, port, "--initialize", "--scale=4", "--quiet")
    for clients in (1, 4):
        loads = (partial(transactions, lab, writer, port, clients) for port in ports)
        compare(f"pgbench with {clients} clients, transactions/s", *loads)


def cost_at_rest(server: Server) -> tuple[float, float]:
    """The daemon's own memory in MB, and its share of a core with its children, in percent."""

    def ticks() -> int:
        return sum(map(int, server.sh(f"cat {daemon}/stat").split()[13:17]))

    daemon = f"/proc/{server.sh('systemctl show -P MainPID pontoon')}"
    before = ticks()
    time.sleep(REST_SECONDS)
    kib = int(server.sh(f"grep RssAnon {daemon}/status").split()[1])
    return kib * 1024 / 1e6, (ticks() - before) / REST_SECONDS


def measure_rest(cluster: Cluster) -> None:
    manager, server = cluster.manager, cluster.workers[0]
    before = cost_at_rest(server)

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "32Mi"}}}
    names = [f"idle{number}" for number in range(MORE_VOLUMES)]
    for name in names:
        spec = claim | {"storageClassName": "replicated"}
        create(manager, f"{CORE}/persistentvolumeclaims", name, spec)
    mounts = [{"name": it, "persistentVolumeClaim": {"claimName": it}} for it in names]
    main = database_container() | {"command": ["sleep", "infinity"], "volumeMounts": []}
    create(manager, f"{CORE}/pods", "idle", {"containers": [main], "volumes": mounts})
    for name in names:
        until(f"{name} is mirrored", partial(cluster.check_mirrored, name))

    after = cost_at_rest(server)
    for count, (memory, share) in [(1, before), (1 + MORE_VOLUMES, after)]:
        say(f"a daemon with {count} copies at rest: {memory:.1f} MB, {share:.2f} % of a core")


def measure_failover(cluster: Cluster) -> None:
    seconds = []
    with database_under_load(cluster) as (_, client):
        for _cut in range(POWER_CUTS):
            began = time.monotonic()
            writer_loses_power(cluster, client, random.Random(0))
            seconds.append(client.longest_gap(began))
            cluster.heal()
            client.wait_for_rows()
    median, worst = statistics.median(seconds), max(seconds)
    say(f"from {POWER_CUTS} power cuts to the next commit: {median:.1f} s, at worst {worst:.1f} s")


def speed(lab: Lab) -> None:
    """Measures a replicated volume's failover, its speed beside plain DRBD, and its cost."""
    lab.down()
    cluster = Cluster(lab, disk="", options="")
    try:
        for server in cluster.workers:
            run("fallocate", "--length=1G", server.second_disk)
        measure_failover(cluster)
        set_up_by_hand(cluster)
        measure_database(cluster)
        measure_files(cluster)
        measure_rest(cluster)
    finally:
        for server in cluster.workers:
            server.second_disk.unlink(missing_ok=True)
    lab.down()
