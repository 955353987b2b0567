"""The scenario with the life of a replicated volume, and its hard cases."""

import os
import socket
from collections.abc import Callable
from functools import partial

from machines import Server, until
from replicas import CLAIM, COPIES, DATA_OFFSET, Client, Cluster, deaf
from servers import Lab, check, check_equal, say
from workloads import CORE, load_nginx, ready

CLAIMS = f"{CORE}/persistentvolumeclaims"
STACK = """
services:
  notes: {image: nginx, volumes: ["notes:/notes"]}
volumes:
  notes: {driver: replicated, driver_opts: {size: 32Mi}}
"""


def node_of_database(cluster: Cluster) -> str:
    return str(ready(cluster.manager, "database")[0]["spec"]["nodeName"])


def volumes(cluster: Cluster) -> str:
    return cluster.manager.sh("pontoon volume ls 2>&1")


def only_the_peer_reaches_the_port(cluster: Cluster, _: Client) -> None:
    writer, mirror = cluster.roles()
    with deaf(mirror, writer):
        until("the writer listens", lambda: writer.sh("ss -Hltn sport 17800"))
        with socket.socket() as outsider:
            outsider.settimeout(3)
            check(outsider.connect_ex((writer.address, 17800)), "this computer reaches the port")
        until("the port is named", lambda: "open that TCP port" in volumes(cluster))
        check("only node" in cluster.manager.sh("pontoon status || true"), "one copy is no problem")


def writes_need_no_daemon(cluster: Cluster, client: Client) -> None:
    record = cluster.replication()["record"]
    cluster.manager.sh("systemctl stop pontoon")
    client.wait_for_rows()
    for worker in cluster.workers:
        worker.sh("systemctl kill --kill-whom=main --signal=KILL pontoon")
    client.wait_for_rows()

    cluster.manager.sh("systemctl start pontoon")
    cluster.heal()
    check_equal("the record", cluster.replication()["record"], record)


def a_drain_moves_the_writer(cluster: Cluster, _: Client) -> None:
    writer, mirror = cluster.roles()
    cluster.manager.sh(f"pontoon node drain {writer.name}")
    until("the database has moved", lambda: node_of_database(cluster) == mirror.name)
    cluster.manager.sh(f"pontoon node activate {writer.name}")

    cluster.heal()
    cluster.manager.sh(f"pontoon volume move {CLAIM} {writer.name}")
    check_equal("the database's node", node_of_database(cluster), writer.name)


def a_reboot_moves_the_writer(cluster: Cluster, _: Client) -> None:
    writer, mirror = cluster.roles()
    writer.reboot()
    check_equal("the database's node", node_of_database(cluster), mirror.name)


def the_volume_grows_unless_a_disk_is_full(cluster: Cluster, client: Client) -> None:
    def size() -> int:
        return int(
            writer.sh(
                f"df -m --output=size {cluster.image().replace('/image', '/mount')} | tail -1"
            )
        )

    writer, mirror = cluster.roles()
    before, wanted = (
        size(),
        int(cluster.volume()["spec"]["capacity"]["storage"].removesuffix("Mi")) + 128,
    )
    mirror.sh(f"fallocate -l 10G {COPIES}/filling || true")
    cluster.manager.request(
        "PATCH",
        f"{CLAIMS}/{CLAIM}",
        {"spec": {"resources": {"requests": {"storage": f"{wanted}Mi"}}}},
    )
    until("the full disk is named", lambda: "of free space" in volumes(cluster))
    client.wait_for_rows()

    mirror.sh(f"rm {COPIES}/filling")
    until(
        "the claim has grown",
        lambda: (
            cluster.manager.get(f"{CLAIMS}/{CLAIM}")["status"]["capacity"]["storage"]
            == f"{wanted}Mi"
        ),
    )
    check(size() > before + 100, "the file system has not grown")

    writer.refusal(f"fstrim {cluster.image().replace('/image', '/mount')}")
    for server in cluster.roles():
        allocated = int(server.sh(f"du -m {cluster.image()} | cut -f1"))
        check(allocated > wanted, f"{server.name}'s image has holes: {allocated} MiB")


def a_difference_is_found_and_repaired(cluster: Cluster, _: Client) -> None:
    place = f"of={cluster.image()} bs=1M seek={DATA_OFFSET + 300} count=1"
    cluster.roles()[1].sh(f"dd if=/dev/urandom {place} oflag=direct conv=notrunc")
    found = cluster.manager.refusal(f"pontoon volume verify {CLAIM}")
    check("differ by 1 MiB" in found, found)

    cluster.manager.sh(f"pontoon volume verify {CLAIM} --repair --yes")


def a_wiped_writer_is_never_used(cluster: Cluster, _: Client) -> None:
    (writer, mirror), image = cluster.roles(), cluster.image()
    with cluster.manager.paused():
        writer.sh(f"systemctl disable pontoon; rm {image}; sync")
        writer.cut()
        cluster.lab.up(3)
        writer.sh("systemctl enable pontoon; systemctl start --no-block pontoon")
    until("the database has moved", lambda: node_of_database(cluster) == mirror.name)


def a_restored_store_finds_the_newer_copy(cluster: Cluster, client: Client) -> None:
    manager, (writer, mirror) = cluster.manager, cluster.roles()
    manager.sh("rm -f /root/old; pontoon store snapshot save /root/old")
    writer.cut()
    until("the database has moved", lambda: node_of_database(cluster) == mirror.name)
    client.wait_for_rows()

    mirror.cut()
    manager.sh(
        "systemctl stop pontoon; pontoon store snapshot restore /root/old --replace;"
        "systemctl start pontoon"
    )
    writer.power_on()
    writer.wait()
    until(
        "the silent node is named", lambda: f"node {mirror.name} has not shown" in volumes(cluster)
    )
    check(not writer.succeeds("grep drbd /proc/mounts"), "the stale copy is mounted")


def conversions_and_a_restore_keep_the_data(cluster: Cluster, client: Client) -> None:
    manager = cluster.manager
    manager.sh(f"pontoon volume replicate {CLAIM} --off")
    until(
        "the copies are gone",
        lambda: not any(it.succeeds("grep cs: /proc/drbd") for it in cluster.workers),
    )
    client.wait_for_rows()
    node = node_of_database(cluster)
    manager.sh(f"pontoon volume replicate {CLAIM}")
    cluster.heal()
    check_equal("the database's node", node_of_database(cluster), node)
    check_equal("lost rows", client.lost_rows(), set())

    cluster.scale(0)
    manager.sh(f"rm -f db.tar; pontoon volume export {CLAIM} --file db.tar")
    cluster.scale(1)
    client.wait_for_rows()

    # The restore drops the rows since the archive, and its former data has them.
    cluster.scale(0)
    manager.sh(f"pontoon volume restore {CLAIM} db.tar")
    former = manager.sh(
        "pontoon volume ls --snapshots | awk '/former/ {print $2}' | sort | tail -1"
    )
    manager.sh(f"pontoon volume restore {CLAIM} --snapshot {former}")
    cluster.scale(1)


def a_service_fails_over_and_a_stale_copy_is_promoted(cluster: Cluster, _: Client) -> None:
    def in_task(server: Server, script: str) -> str:
        return server.sh(
            f"cd {cluster.image(claim).replace('/image', '/mount')}/replicated; {script}"
        )

    manager = cluster.manager
    load_nginx(cluster.lab, manager)
    manager.sh("mkdir -p app; cat > app/compose.yaml; pontoon deploy app", stdin=STACK)
    claim = until(
        "it has a claim",
        lambda: next(
            (
                it["metadata"]["name"]
                for it in manager.get(CLAIMS)["items"]
                if "notes" in it["metadata"]["name"]
            ),
            None,
        ),
    )
    until("its volume is mirrored", partial(cluster.check_mirrored, claim))
    first, second = cluster.roles(claim)
    until(
        "the volume is mounted", lambda: in_task(first, "echo old > note; sync note; echo written")
    )

    first.cut()
    until(
        "the task has moved",
        lambda: f" {second.name} " in manager.sh("pontoon ps -o wide | grep notes | grep Running"),
    )
    check_equal("the note", in_task(second, "cat note; echo new > note; sync note"), "old")

    second.cut()
    first.power_on()
    first.wait()
    until(
        "the stale copy is promoted",
        lambda: manager.sh(f"pontoon volume promote {claim} {first.name} --accept-loss"),
    )
    check_equal("the note", in_task(first, "cat note"), "old")

    cluster.lab.up(3)
    until("its volume is mirrored", partial(cluster.check_mirrored, claim))
    name = cluster.volume(claim)["metadata"]["name"]
    manager.sh("pontoon stack rm app")
    manager.request("DELETE", f"{CLAIMS}/{claim}")
    until("the volume is gone", lambda: name not in str(manager.get("/api/v1/persistentvolumes")))
    for worker in cluster.workers:
        worker.sh(f"test ! -e {COPIES}/{name}; ls {COPIES}/.retired/{name}@*/image")


def a_lost_mirror_is_rebuilt(cluster: Cluster, _: Client) -> None:
    manager, mirror = cluster.manager, cluster.roles()[1]
    manager.sh("pontoon node activate server3; pontoon settings set replica-rebuild-delay=5s")
    mirror.cut()
    until("the manager has the mirror", lambda: cluster.roles()[1] == manager)

    cluster.heal()
    until("the old copy is set aside", lambda: "retired" not in cluster.replication())
    manager.sh("pontoon settings set replica-rebuild-delay=10m")


def the_only_manager_reboots(cluster: Cluster, client: Client) -> None:
    """As with two servers: it has the mirror, so the writer needs its word to go on alone."""
    manager = cluster.manager
    check_equal("the mirror", cluster.roles()[1].name, manager.name)
    manager.power_off()
    client.wait_for_rows()


STEPS: list[Callable[[Cluster, Client], None]] = [
    only_the_peer_reaches_the_port,
    writes_need_no_daemon,
    a_drain_moves_the_writer,
    a_reboot_moves_the_writer,
    the_volume_grows_unless_a_disk_is_full,
    a_difference_is_found_and_repaired,
    a_wiped_writer_is_never_used,
    a_restored_store_finds_the_newer_copy,
    conversions_and_a_restore_keep_the_data,
    a_service_fails_over_and_a_stale_copy_is_promoted,
    a_lost_mirror_is_rebuilt,
    the_only_manager_reboots,
]


def replication(lab: Lab) -> None:
    """A replicated volume moves, grows, is converted and restored; from $PONTOON_STEP on."""
    cluster = Cluster(lab)
    cluster.set_up()
    with Client(cluster).running() as client:
        for number, step in list(enumerate(STEPS))[int(os.environ.get("PONTOON_STEP", "0")) :]:
            client.wait_for_rows()
            step(cluster, client)
            cluster.heal()
            check_equal("lost rows", client.lost_rows(), set())
            say(f"{number}. {step.__name__.replace('_', ' ')}")
    cluster.check_copies()

    for server in lab.servers:
        server.sh("pontoon uninstall --force")
        left = (
            "grep -s cs: /proc/drbd; losetup | grep image;"
            "for it in $(ls -d /sys/block/loop*/queue); do"
            " grep -qx 0 $it/discard_max_hw_bytes || grep -lx 0 $it/discard_max_bytes; done;"
            "ls /etc/drbd.d | grep pontoon; nft list tables | grep pontoon"
        )
        check_equal(f"what is left on {server.name}", server.sh(f"set +e; {left}; true"), "")
    lab.down()
