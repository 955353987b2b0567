"""The cluster and the apps of the `year` scenario.

The nodes are local machines inside one lab server. They share its clock, so one command moves them
all into the future, and they share a directory for backups.
"""

import json
from typing import Any

from machines import Server, until
from servers import SHARE, check_equal
from workloads import APPS, create, template

MACHINES = "/var/lib/pontoon/machines"
BACKUPS = "/srv/backups --password-file /root/password"
WORKERS = ("worker1", "worker2")
NODES = ("manager", *WORKERS)
#: What a /28 has left for pods, after the network, gateway, path probe and broadcast addresses.
POD_IPS = 12
#: The size of a node's disk, not counting the built-in image, which is a copy of the binary.
#: It must leave room for a manager's store and its snapshots, which grow to about 300 MB.
DISK_MB = 900
#: Other files fill each disk to this level, so that a few small builds make it run short.
FILLED_PERCENT = 65
BUILD_MB = 16
#: How long to wait for a condition, in seconds.
TIMEOUT = 300

SERVE = ["sh", "-c", "trap 'exit 0' TERM; httpd -f -p 8000 -h / & wait"]
DOCKERFILE = f"""
FROM box:1 AS small
COPY version /
CMD {json.dumps(SERVE)}

FROM small AS large
RUN (cat /version; head -c {BUILD_MB << 20} /dev/zero) > /bundle
"""
# The database's image changes with each deploy, so old dumps outlive the build that loads them.
COMPOSE = """
services:
  web:
    build: {context: ., target: large}
    x-ports: ["shop.test:8000/https"]
    x-pre_deploy:
      command: [sh, -c, "grep -qxf /version /data/migrations || cat /version >> /data/migrations"]
    volumes: ["files:/data"]
    deploy: {update_config: {monitor: 1ms}}
  db:
    build: {context: ., target: small}
    volumes: ["rows:/data"]
    labels:
      pontoon.io/backup-dump: cat /data/rows
      pontoon.io/backup-load: cat > /data/rows
    deploy: {update_config: {monitor: 1ms}}
  report:
    image: box:1
    command: [sh, -c, "echo report on $$(wget -qO- db:8000/version)."]
    deploy:
      mode: replicated-job
      restart_policy: {condition: none}
      labels: {pontoon.schedule: "@daily"}
volumes: {files: {}, rows: {}}
"""


def query(server: Server, command: str) -> Any:
    return json.loads(server.sh(f"pontoon {command} --output json"))


def create_machines(server: Server, *names: str) -> None:
    """Creates machines with small disks, and points commands and API requests at the first."""
    disk_mb = DISK_MB + ((SHARE / "pontoon").stat().st_size >> 20)
    server.sh(
        f"""
        # All nodes share one slow CPU, which must not look like a node failure.
        export PONTOON_MAX_ROUND_TRIP=450
        pontoon machine create --disk {disk_mb} --default-registry 127.0.0.1:9 {" ".join(names)}
        ln -sfT {MACHINES}/{names[0]}/run /run/pontoon
        """
    )


def create_cluster(server: Server) -> None:
    server.sh("cp /lab/pontoon /usr/local/bin; echo year > /root/password")
    create_machines(server, *NODES)
    server.sh("pontoon init; pontoon settings set failover-delay=60s")
    token = query(server, "join-token worker")
    for number, name in enumerate(WORKERS, start=1):
        # A node keeps the pod range of a Node object that was created before it joined.
        create(server, "/api/v1/nodes", name, {"podCIDR": f"10.244.{number}.0/28"})
        join = f"pontoon join --token {token['token']} {token['address']}"
        server.sh(f"pontoon machine ssh {name} -- {join}")
    until("all nodes are ready", lambda: server.sh("pontoon node ls").count(" Ready ") == 3)

    server.sh(
        """
        # The first node always gets a /24, so keep the pods off it.
        pontoon node drain manager
        mkdir -p box/{bin,etc,tmp} shop
        cp /bin/busybox box/bin
        box/bin/busybox --install box/bin
        echo ok > box/index.html
        tar -C box -cf box.tar .
        pontoon image import box.tar box:1
        """
    )
    server.sh("cat > shop/Dockerfile", stdin=DOCKERFILE)
    server.sh("cat > shop/compose.yaml", stdin=COMPOSE)


def disk_usage(server: Server, node: str) -> tuple[int, int]:
    """The used and the total bytes of a node's disk."""
    df = f"df -B1 --output=used,avail {MACHINES}/{node}/data"
    used, free = map(int, server.sh(f"pontoon machine ssh {node} -- {df}").split()[-2:])
    return used, used + free


def fill_disks(server: Server) -> None:
    for node in NODES:
        used, total = disk_usage(server, node)
        if (size := total * FILLED_PERCENT // 100 - used) > 0:
            fill = f"fallocate -l {size} {MACHINES}/{node}/data/other-files"
            server.sh(f"pontoon machine ssh {node} -- {fill}")


def run_peers(server: Server, name: str, replicas: int, node: str | None = None) -> None:
    """Runs web servers in Kubernetes pods, which every other Kubernetes pod must reach."""
    pod = {"containers": [{"name": "main", "image": "box:1", "command": SERVE}], "nodeName": node}
    create(server, f"{APPS}/deployments", name, template(name, pod) | {"replicas": replicas})


def deploy(server: Server, version: int) -> None:
    """Builds and deploys a version, which adds its number to both volumes."""
    server.sh(
        f"""
        echo {version} > shop/version
        pontoon deploy shop
        pontoon exec shop_db -- sh -c 'echo {version} >> /data/rows'
        """
    )


def check_shop(server: Server, node: str, version: int, data_version: int) -> None:
    """Checks the code and data of both services, through the proxy and the stack's network."""
    found = server.sh(
        f"""
        curl -fsSk --max-time 60 --resolve shop.test:443:$(pontoon machine ip {node}) \
            https://shop.test/version https://shop.test/data/migrations
        pontoon exec shop_web -- wget -qO- http://db:8000/version http://db:8000/data/rows
        """
    )
    expected = [str(number) for number in (version, *range(1, data_version + 1))]
    check_equal("the version and data of web, then of db", found.split(), expected * 2)
