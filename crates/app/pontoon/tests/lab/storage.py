"""Scenarios about data: a database that loses power, quotas and NFS."""

from machines import Server, until
from servers import Lab, check, check_equal, say
from workloads import (
    APPS,
    CORE,
    check_rows,
    create,
    load_nginx,
    run_database,
    run_site,
    site_answers,
    sql,
    template,
    writes,
)

CLAIMS = f"{CORE}/persistentvolumeclaims"


def database(lab: Lab) -> None:
    """A database and a site come back after a reboot and a power cut, with every row."""
    server = lab.installed()
    run_site(lab, server)
    run_database(lab, server)

    def cut_power() -> None:
        server.cut()
        lab.up(1)

    # Each event has its line in PostgreSQL's next log.
    for event, happen, line in [
        ("a reboot", server.reboot, "database system was shut down at"),
        ("a power cut", cut_power, "automatic recovery in progress"),
    ]:
        with writes(lab, server) as written:
            until("rows are written", lambda: len(written.results) >= 5)
            happen()
        check_rows(lab, server, written)
        site_answers(server)
        log = until("the log is there", lambda: server.get(f"{CORE}/pods/database-0/log"))
        check(line in log, f"after {event}, the log lacks `{line}`:\n{log}")
        sql(lab, server, "INSERT INTO numbers DEFAULT VALUES")
        say(f"after {event}, the site answers and all {len(written.results)} rows are there")


def volumes(lab: Lab) -> None:
    """Quotas limit volumes, also those that are older, and two pods share one on NFS."""
    lab.require_kernel()
    server = lab.bare(1)[0]
    server.sh(
        """
        echo '/srv 127.0.0.1(rw,no_root_squash,no_subtree_check)' > /etc/exports
        systemctl start nfs-server
        truncate -s 4G /root/disk
        mkfs.ext4 -q -O quota,project /root/disk
        mkdir /var/lib/pontoon
        mount -o loop /root/disk /var/lib/pontoon
        /lab/pontoon install
        """
    )
    load_nginx(lab, server)
    start_boxes(server)
    check_quotas(server)

    server.sh("pontoon exec box-0 -- sh -c 'echo hello > /shared/file'")
    until("box-1 sees the file", lambda: server.sh("pontoon exec box-1 -- cat /shared/file"))
    check_equal("the file on the NFS server", server.sh("cat /srv/file"), "hello")
    say("two pods share a volume on an NFS server")

    uninstall_and_unmount(server)
    server.sh("rmdir /var/lib/pontoon; rm /root/disk; systemctl stop nfs-server")


def uninstall_and_unmount(server: Server) -> None:
    server.sh("pontoon uninstall")
    until("the disk is free", lambda: server.succeeds("umount /var/lib/pontoon"))


def check_quotas(server: Server) -> None:
    def write(file: str, mib: int) -> str:
        """The command that writes to a directory that is older than the quotas."""
        dd = f"busybox dd if=/dev/zero of=/data/old/{file} bs=1M count={mib}"
        return f"pontoon exec box-0 -- {dd}"

    def refuses(mib: int) -> bool:
        return "quota exceeded" in server.refusal(write("more", mib))

    def is_unlimited() -> bool:
        return "NoProjectQuota" in str(server.get(f"{CLAIMS}/data"))

    until("box-0 runs", lambda: server.succeeds("pontoon exec box-0 -- mkdir -p /data/old"))
    until("the claim says that it has no quota", is_unlimited)
    server.sh(write("old", 8))
    say("without quotas, the claim says that its size is not limited")

    uninstall_and_unmount(server)
    server.sh("mount -o loop,prjquota /root/disk /var/lib/pontoon; /lab/pontoon install")
    until("the volume is limited", lambda: refuses(9))
    server.sh(write("more", 7))
    until("the claim has a quota", lambda: not is_unlimited())
    say("with quotas, the volume refuses the 17th MiB")

    larger = {"spec": {"resources": {"requests": {"storage": "20Mi"}}}}
    server.request("PATCH", f"{CLAIMS}/data", larger)
    until("the volume has grown", lambda: server.succeeds(write("more", 11)))
    check(refuses(13), "the larger volume has no limit")
    server.sh(write("more", 1))
    server.sh("pontoon volume export data --file data.tar; pontoon volume restore data data.tar")
    until("the restored volume is limited", lambda: refuses(13))
    server.sh(f"{write('more', 11)}; rm data.tar")
    say("the limit holds after an expansion and after a restore")


def start_boxes(server: Server) -> None:
    """Starts two pods, which share a volume on the disk and one on the NFS server."""
    many = {"accessModes": ["ReadWriteMany"]}
    nfs = {"capacity": {"storage": "1Gi"}, "nfs": {"server": "127.0.0.1", "path": "/srv"}}
    create(server, "/api/v1/persistentvolumes", "shared", many | nfs)
    shared = {"storageClassName": "", "resources": {"requests": {"storage": "1Gi"}}}
    create(server, CLAIMS, "shared", many | shared)
    data = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}
    create(server, CLAIMS, "data", data)

    names = ("data", "shared")
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in names]
    container = {"name": "main", "image": "nginx", "volumeMounts": mounts}
    claims = [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in names]
    spec = template("box", {"containers": [container], "volumes": claims})
    spec |= {"serviceName": "box", "replicas": 2, "podManagementPolicy": "Parallel"}
    create(server, f"{APPS}/statefulsets", "box", spec)
