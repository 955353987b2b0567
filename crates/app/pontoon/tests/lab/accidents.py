"""Scenarios in which a database on a replicated volume keeps every acknowledged row."""

import contextlib
import os
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator

from machines import Failure, Kernel, Server, until
from replicas import Client, Cluster, deaf
from servers import Lab, check, check_equal, say

Accident = Callable[[Cluster, Client, random.Random], None]
#: The copies are checked after this many accidents, so that a broken run still has results.
CHECK_EVERY = 50


def wait_for_writer(cluster: Cluster, client: Client, server: Server) -> None:
    def runs_there() -> bool:
        pods = [pod for pod in cluster.pods() if pod["status"]["phase"] == "Running"]
        return [pod["spec"].get("nodeName") for pod in pods] == [server.name]

    until(f"the database runs on {server.name}", runs_there)
    client.wait_for_rows()


def wait_for_lone_writer(cluster: Cluster, client: Client) -> None:
    until("the mirror is stale", lambda: cluster.replication()["record"]["phase"] == "syncing")
    client.wait_for_rows()


def writer_loses_power(cluster: Cluster, client: Client, _: random.Random) -> None:
    writer, mirror = cluster.roles()
    writer.cut()
    wait_for_writer(cluster, client, mirror)


def mirror_loses_power(cluster: Cluster, client: Client, _: random.Random) -> None:
    cluster.roles()[1].cut()
    wait_for_lone_writer(cluster, client)


def all_lose_power(cluster: Cluster, _: Client, chance: random.Random) -> None:
    for server in chance.sample(cluster.lab.servers, 3):
        server.cut()


def link_is_cut(cluster: Cluster, client: Client, _: random.Random) -> None:
    writer, mirror = cluster.roles()
    with deaf(writer, mirror), deaf(mirror, writer):
        wait_for_lone_writer(cluster, client)


def link_is_cut_one_way(cluster: Cluster, client: Client, chance: random.Random) -> None:
    with deaf(*chance.sample(cluster.roles(), 2)):
        wait_for_lone_writer(cluster, client)


def link_flaps(cluster: Cluster, _: Client, chance: random.Random) -> None:
    for _flap in range(2):
        with deaf(*chance.sample(cluster.roles(), 2)):
            time.sleep(chance.uniform(1, 5))


def writer_is_cut_off(cluster: Cluster, client: Client, chance: random.Random) -> None:
    """It keeps running, and its client keeps its session."""
    writer, mirror = cluster.roles()
    cuts = [
        [deaf(writer, mirror, cluster.manager)],
        [deaf(mirror, writer), deaf(cluster.manager, writer)],
    ]
    with contextlib.ExitStack() as stack:
        for cut in chance.choice([*cuts, cuts[0] + cuts[1]]):
            stack.enter_context(cut)
        wait_for_writer(cluster, client, mirror)


def writer_is_paused(cluster: Cluster, client: Client, _: random.Random) -> None:
    writer, mirror = cluster.roles()
    with writer.paused():
        wait_for_writer(cluster, client, mirror)


def two_failovers(cluster: Cluster, client: Client, chance: random.Random) -> None:
    """The second comes as soon as the first writer's copy is current again."""
    with cluster.roles()[0].paused():
        wait_for_writer(cluster, client, cluster.roles()[1])
    until("the volume is mirrored", cluster.check_mirrored)
    writer_loses_power(cluster, client, chance)


def stale_copy_returns_first(cluster: Cluster, client: Client, chance: random.Random) -> None:
    first, second = cluster.roles()
    writer_loses_power(cluster, client, chance)
    second.cut()

    first.power_on()
    first.wait()
    until(
        "the cause is told",
        lambda: "no current copy" in cluster.manager.sh("pontoon volume ls 2>&1"),
    )
    check_equal("the writer", cluster.roles()[0].name, second.name)


def resync_is_interrupted(cluster: Cluster, client: Client, chance: random.Random) -> None:
    writer, mirror = cluster.roles()
    filling = cluster.image().replace("/image", "/mount/filling")
    with deaf(mirror, writer):
        wait_for_lone_writer(cluster, client)
        writer.sh(
            f"yes {chance.random()} | "
            f"dd of={filling} bs=1M count=96 iflag=fullblock conv=notrunc,fsync || true"
        )

    mirror.sh("timeout 300 sh -c 'until grep -q SyncTarget /proc/drbd; do sleep 0.1; done'")
    time.sleep(chance.random())
    if victim := chance.choice([writer, mirror, mirror, None]):
        victim.cut()
    else:
        link_flaps(cluster, client, chance)


def daemons_crash_in_a_failover(cluster: Cluster, client: Client, chance: random.Random) -> None:
    writer, mirror = cluster.roles()
    with writer.paused():
        for server in chance.choices([mirror, cluster.manager], k=2):
            time.sleep(chance.uniform(0, 4))
            server.sh("systemctl kill --kill-whom=main --signal=KILL pontoon || true")
        wait_for_writer(cluster, client, mirror)


def disk_fails(cluster: Cluster, client: Client, chance: random.Random) -> None:
    """On ext4, an immutable image refuses writes. After a restart the daemon trusts it again."""
    image, (failing, other) = cluster.image(), chance.sample(cluster.roles(), 2)
    failing.sh(f"chattr +i {image}")
    wait_for_lone_writer(cluster, client)
    wait_for_writer(cluster, client, other)
    failing.sh(f"chattr -i {image}; systemctl restart pontoon")


ACCIDENTS: list[Accident] = [
    writer_loses_power,
    mirror_loses_power,
    link_is_cut,
    link_is_cut_one_way,
    writer_is_cut_off,
    writer_is_paused,
    all_lose_power,
    link_flaps,
    two_failovers,
    resync_is_interrupted,
    stale_copy_returns_first,
    daemons_crash_in_a_failover,
    disk_fails,
]


@contextlib.contextmanager
def database_under_load(cluster: Cluster) -> Iterator[tuple[Cluster, Client]]:
    """The manager keeps no copy, so it can have this computer's kernel, and its speed."""
    cluster.manager.kernel = Kernel.SHARED
    try:
        cluster.set_up()
        with Client(cluster).running() as client:
            client.wait_for_rows()
            yield cluster, client
    finally:
        cluster.manager.kernel = cluster.lab.kernel


def accidents(lab: Lab) -> None:
    """A replicated database keeps its rows through $PONTOON_ACCIDENTS random accidents."""
    count = int(os.environ.get("PONTOON_ACCIDENTS", len(ACCIDENTS)))
    chance = random.Random(os.environ.get("PONTOON_SEED", "0"))
    rounds = (chance.sample(ACCIDENTS, len(ACCIDENTS)) for _ in range(count))
    happened: Counter[str] = Counter()

    with database_under_load(Cluster(lab)) as (cluster, client):
        for number, accident in zip(
            range(count), (it for all_kinds in rounds for it in all_kinds), strict=False
        ):
            began = time.monotonic()
            accident(cluster, client, chance)
            cluster.heal()
            client.wait_for_rows()

            check_equal(f"lost rows after {accident.__name__}", client.lost_rows(), set())
            happened[accident.__name__] += 1
            gap = client.longest_gap(began)
            say(f"{number + 1}. {accident.__name__}: {len(client.rows)} rows, paused {gap:.1f} s")
            if (number + 1) % CHECK_EVERY == 0 and number + 1 < count:
                cluster.check_copies()

    cluster.check_copies()
    say(", ".join(f"{times} x {name}" for name, times in happened.items()))


def expect_loss(cluster: Cluster, client: Client) -> None:
    def outcome() -> str:
        with contextlib.suppress(Failure):
            return cluster.sql("SELECT 'it runs'")
        return cluster.manager.sh("pontoon logs database-0 | grep -m1 PANIC")

    cluster.lab.up(3)
    if (found := until("the database runs, or finds its files corrupt", outcome)) != "it runs":
        say(found)
    else:
        lost = client.lost_rows()
        check(lost, "no row is lost, so the accidents would not notice")
        say(f"{len(lost)} of {len(client.rows)} acknowledged rows are lost")
    cluster.lab.down()


def no_fencing(lab: Lab) -> None:
    """Without the freeze, a writer that is cut off acknowledges rows that are lost."""
    with database_under_load(Cluster(lab)) as (cluster, client):
        writer, mirror = cluster.roles()
        writer.sh("drbdsetup disk-options 17800 --fencing=dont-care")
        with deaf(writer, mirror, cluster.manager):
            wait_for_writer(cluster, client, mirror)
        cluster.heal()
        expect_loss(cluster, client)


def no_flushes(lab: Lab) -> None:
    """If writes to the copies are not flushed, a power cut of all servers loses rows."""
    with database_under_load(Cluster(lab)) as (cluster, client):
        for worker in cluster.workers:
            worker.sh(f"chattr -S {cluster.image()}")
        client.wait_for_rows()
        all_lose_power(cluster, client, random.Random(0))
        expect_loss(cluster, client)
