"""The scenario that upgrades a cluster whose workloads need what the defaults no longer allow."""

import base64
import contextlib
import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from machines import HOST, Server, run, until
from published_ports import APPLY_TIMEOUT, UFW, exceptions, start_cluster
from servers import SHARE, Lab, Skipped, check, check_equal, say
from upgrades import binary_size, containers, daemon_sizes
from workloads import (
    APPS,
    CORE,
    DATABASE_PORT,
    check_rows,
    create,
    fetch,
    ready,
    repeated,
    share_nginx,
    sql,
    template,
    writes,
)

REGISTRY = f"{HOST}:5000"
PRIVATE_IMAGE = f"{REGISTRY}/team/web:1"
LOGIN = "me:open sesame"
#: That login, as bcrypt.
HTPASSWD = "me:$2y$04$abcdefghijklmnopqrstuu/LVz6MZlItEy42I2juLihZ66HnQx/cy\n"
WEB_PORT = 8081
HOST_DATABASE_PORT = 5433
#: Runs the files of the PostgreSQL image as a service of the host.
HOST_DATABASE = f"""
mkdir -p /srv/postgres; cd /srv/postgres
for layer in base postgres; do tar -xOf /lab/postgres.tar $layer.layer | tar -x; done
systemd-run -p RootDirectory=/srv/postgres -p MountAPIVFS=yes -E POSTGRES_PASSWORD=secret \\
    -E PGDATA=/var/lib/postgresql/data -E PG_MAJOR=17 \\
    -E PATH=/usr/lib/postgresql/17/bin:/usr/bin:/usr/sbin \\
    /usr/local/bin/docker-entrypoint.sh postgres -p {HOST_DATABASE_PORT}
"""
#: `client` makes a new connection to the host's database every second, and prints the result.
COMPOSE_FILE = """
services:
  web: {{image: "{image}", ports: ["{web_port}:80"]}}
  db:
    image: postgres:17
    environment: {{POSTGRES_PASSWORD: secret}}
    ports: ["{database_port}:5432"]
    volumes: ["data:/var/lib/postgresql/data"]
  client:
    image: postgres:17
    entrypoint: [sh, -c, 'while sleep 1; do psql -XAtc "SELECT 42" "$$URL" || echo failed; done']
    environment: {{URL: "postgresql://postgres:secret@{host_database}?connect_timeout=20"}}
    deploy: {{placement: {{constraints: [node.role == manager]}}}}
volumes: {{data: {{}}}}
"""


@contextlib.contextmanager
def private_registry(lab: Lab) -> Iterator[None]:
    """Runs a registry that has PRIVATE_IMAGE, and writes its login to /lab/docker."""
    Path("htpasswd").write_text(HTPASSWD)
    settings = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": "registry"}},
        "http": {"addr": REGISTRY},
        "auth": {"htpasswd": {"realm": "lab", "path": "htpasswd"}},
    }
    Path("registry.json").write_text(json.dumps(settings))
    (SHARE / "docker").mkdir(exist_ok=True)
    logins = {"auths": {REGISTRY: {"auth": base64.b64encode(LOGIN.encode()).decode()}}}
    (SHARE / "docker/config.json").write_text(json.dumps(logins))

    share_nginx(lab)
    crane = ["env", f"DOCKER_CONFIG={SHARE}/docker", str(lab.tool("bin/crane"))]
    push = partial(run, *crane, "push", "--insecure", SHARE / "nginx.tar", PRIVATE_IMAGE)
    serve = [str(lab.tool("bin/docker-registry")), "serve", "registry.json"]
    with open("registry.log", "w") as log, subprocess.Popen(serve, stdout=log, stderr=log) as one:
        try:
            until("the image is pushed", push)
            yield
        finally:
            one.kill()


def run_workloads(lab: Lab, servers: list[Server]) -> None:
    first = servers[0]
    run("cp", lab.tool("images/archives/postgres.tar"), SHARE)
    for server in servers:
        server.sh("pontoon image load /lab/postgres.tar")
    first.sh(HOST_DATABASE)
    until("the host's database runs", partial(first.sh, f"ss -ltn | grep {HOST_DATABASE_PORT}"))

    compose_file = COMPOSE_FILE.format(
        image=PRIVATE_IMAGE,
        web_port=WEB_PORT,
        database_port=DATABASE_PORT,
        host_database=f"{first.address}:{HOST_DATABASE_PORT}",
    )
    first.sh("mkdir -p shop; cat > shop/compose.yaml", stdin=compose_file)
    first.sh("DOCKER_CONFIG=/lab/docker pontoon deploy shop --yes")
    table = "CREATE TABLE IF NOT EXISTS numbers (id serial); SELECT 1"
    until("the database answers", lambda: sql(lab, first, table))
    until("the client reaches the host", lambda: client_results(first)[-1:] == ["42"])

    mounts = [{"name": "logs", "mountPath": "/logs"}]
    main = {"name": "main", "image": "postgres:17", "command": ["sleep", "1d"]}
    pod = {
        "containers": [main | {"volumeMounts": mounts}],
        "volumes": [{"name": "logs", "hostPath": {"path": "/var/log"}}],
        "terminationGracePeriodSeconds": 0,
    }
    create(first, f"{APPS}/daemonsets", "collector", template("collector", pod))
    ready(first, "collector", len(servers))


def client_results(server: Server) -> list[str]:
    lines = server.sh("pontoon logs shop_client").splitlines()
    return [line.split()[-1] for line in lines if line.endswith(("42", "failed"))]


def check_later_changes(lab: Lab, servers: list[Server]) -> None:
    """New replicas keep what the old ones had, even while the registry is down."""
    first = servers[0]
    first.request("DELETE", f"{CORE}/pods?labelSelector=app=collector")
    ready(first, "collector", len(servers))
    for service in ["web", "client", "db"]:
        first.sh(f"pontoon restart {service} --stack shop")
    first.sh("pontoon deploy shop --yes")
    for server in servers:
        until("the site answers", partial(fetch, server, WEB_PORT))
        until("the database answers", partial(sql, lab, server, "SELECT 1"))
    until("the client reaches the host", lambda: client_results(first)[-3:] == ["42"] * 3)
    say("restarted replicas keep their ports, images and host access")


def defaults_upgrade(lab: Lab) -> None:
    """Ports, host access and a private image that are in use outlast an upgrade from --previous."""
    if not (SHARE / "previous").exists():
        raise Skipped("name the binary of a release in --previous")
    with private_registry(lab):
        options = f"--insecure-registry {REGISTRY}"
        servers = first, second = start_cluster(lab, UFW, "/lab/previous", options)
        run_workloads(lab, servers)
        before, earlier_results = containers(first), len(client_results(first))

        def visit() -> bool:
            return all(fetch(server, WEB_PORT, 5) for server in servers)

        with repeated(visit) as visits, writes(lab, second) as written:
            first.sh("pontoon upgrade /lab/pontoon --all")
            for server in servers:
                listing = partial(exceptions, server, "anyone")
                is_stored = partial(lambda ports: f"{DATABASE_PORT}/tcp" in ports(), listing)
                until("the database's exception is stored", is_stored, APPLY_TIMEOUT)
            enough = len(client_results(first)) + 20
            until("the client has gone on", lambda: len(client_results(first)) > enough)

    check_equal("the daemons' binaries", daemon_sizes(servers), [binary_size("pontoon")] * 2)
    check_equal("the containers", containers(first), before)
    queries = client_results(first)[earlier_results:]
    check_equal("failed requests", visits.errors + written.errors, [])
    check_equal("failed queries on the host", queries.count("failed"), 0)
    check_rows(lab, first, written)
    say(f"all {len(visits.results) * 2} requests and {len(written.results)} writes have succeeded")
    say(f"so have {len(queries)} queries on the host")

    on_host = exceptions(first, "containers")
    check(f"{HOST_DATABASE_PORT}/tcp" in on_host, f"the exceptions for containers: {on_host}")
    kept = first.sh("pontoon user host-access")
    check("collector" in kept, f"the DaemonSet isn't listed:\n{kept}")
    say(first.sh("pontoon status 2>&1; pontoon problems 2>&1 || true"))
    check_later_changes(lab, servers)
    check_rows(lab, first, written)
    lab.down()
