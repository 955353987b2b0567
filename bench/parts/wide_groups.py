"""What `wide` measures: for each kind of input, how to make it, and the commands that it affects.

The commands run in the directory of the stack `shop`. `RUN` stands for a new number in each run.
"""

import base64
import json
import os
import random
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from cluster import IMAGE
from wide_clients import Clients

CLI = ("server", "laptop")
HTTP = "busybox httpd -f -p 8080 -h /bin"
FILE_BYTES = 2048


class Operation(NamedTuple):
    interface: str
    command: str
    # Commands on the server, which aren't measured.
    before: str = ""
    after: str = ""


class Group(NamedTuple):
    # The smaller size.
    size: int
    prepare: Callable[[Clients, int], None]
    operations: list[Operation]


def cli(*commands: str, before: str = "", after: str = "") -> list[Operation]:
    return [Operation(place, command, before, after) for command in commands for place in CLI]


def by(interface: str, *commands: str) -> list[Operation]:
    return [Operation(interface, command) for command in commands]


def live(*lists: str) -> list[Operation]:
    """The first rows of the dashboard's lists."""
    queries = (json.dumps({"queries": {"rows": {"list": name}}}) for name in lists)
    return by("dashboard", *(f"/ui/live --json '{query}'" for query in queries))


def service(hosts: int = 0, volumes: Sequence[str] = (), first: str = "true") -> object:
    return {
        "image": IMAGE,
        "command": ["sh", "-c", f"trap exit TERM; {first}; {HTTP} & wait"],
        "environment": {"VERSION": "${VERSION:-0}"},
        "x-ports": [f"www{n}.${{COMPOSE_PROJECT_NAME}}.test:8080/https" for n in range(hosts)],
        "volumes": volumes,
    }


def deploy(clients: Clients, services: dict[str, object], volumes: Sequence[str] = ()) -> None:
    compose = {"services": services, "volumes": {name: {} for name in volumes}}
    (clients.project / "compose.yaml").write_text(json.dumps(compose))
    clients.run("deploy")


def set_up_backups(clients: Clients) -> None:
    clients.run(f"backup setup {clients.project.parent}/backups")
    clients.run("backup now")


def stacks(clients: Clients, count: int) -> None:
    deploy(clients, {"web": service(hosts=1)})
    for number in range(1, count):
        clients.run(f"deploy --name other{number} {'--detach' if number % 10 else ''}")
    clients.run("wait deployments --all --for condition=Available --timeout 5m", "kubectl")


def services(clients: Clients, count: int) -> None:
    deploy(clients, {"web": service()} | {f"worker{n}": service() for n in range(1, count)})


def domains(clients: Clients, count: int) -> None:
    deploy(clients, {"web": service(hosts=count)})


def volumes(clients: Clients, count: int) -> None:
    names = [f"v{number}" for number in range(count)]
    deploy(clients, {"web": service(volumes=[f"{name}:/{name}" for name in names])}, names)
    set_up_backups(clients)


def files(clients: Clients, count: int) -> None:
    generator = random.Random(1)
    for number in range(count):
        path = clients.project / "data" / str(number // 100) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(generator.randbytes(FILE_BYTES))
    (clients.project / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY data /data\n")
    deploy(clients, {"web": service(volumes=["./data:/data", "v0:/v0"])}, ["v0"])
    clients.run("cp data web:/v0")
    set_up_backups(clients)


def tables(clients: Clients, count: int) -> None:
    archives = os.environ.get("PONTOON_IMAGES")
    if not archives:
        raise FileNotFoundError("set PONTOON_IMAGES, which `cargo xtask setup --env` prints")
    clients.run(f"image load '{Path(archives, 'postgres.tar').resolve()}'")
    deploy(clients, {"web": service()})
    clients.run("db add postgres:17")
    table = "create table t{} as select generate_series(1, 100);"
    clients.run(f"db connect -- -c '{''.join(map(table.format, range(count)))}'")
    clients.run("db export --file dump")


def backups(clients: Clients, count: int) -> None:
    deploy(clients, {"web": service(volumes=["v0:/v0"], first="echo a > /v0/file")}, ["v0"])
    clients.run(f"backup setup {clients.project.parent}/backups --keep-last {2 * count + 10}")
    for _ in range(count):
        clients.run("backup now")


def log_lines(clients: Clients, count: int) -> None:
    deploy(clients, {"web": service(first=f"busybox seq {count}")})


def keys(clients: Clients, count: int) -> None:
    value = base64.b64encode(bytes(256)).decode()
    entries = [{"key": f"wide/{number}", "flags": 0, "value": value} for number in range(count)]
    (clients.project / "keys.json").write_text(json.dumps(entries))
    clients.run("kv import keys.json")


CHANGES = cli("deploy", "env set VERSION=RUN")
FIRST_DEPLOY = cli("deploy --name newRUN", after="stack rm newRUN --yes")
GROUPS = {
    "stacks": Group(5, stacks, [
        *cli("status", "stack ls", "stack show", "stack history", "ps", "ps -A", "logs"),
        *cli("service ls -A", "domain ls -A", "problems", "changes -A", "top nodes", "traffic"),
        *cli("exec web -- true", "env ls", "node ls", "db ls --all"),
        *live("stacks", "apps", "problems"),
        *by("kubectl", "get pods", "get stacks"),
        *by("docker", "stack ls", "service ls", "ps"),
        *by("consul", "catalog services"),
        *by("etcdctl", "get --prefix /registry/"),
        *CHANGES,
    ]),
    "services": Group(3, services, [
        *cli("ps", "logs", "service ls", "stack show", "scale", "deploy --dry-run"),
        *live("pods", "apps"),
        *by("kubectl", "get deployments", "describe pods"),
        *by("docker", "stack ps shop", "stack services shop"),
        *CHANGES,
        *cli("restart web", "rollback --exact"),
        *cli("scale web=2", after="scale web=1"),
        *cli("stack stop --yes", after="stack start"),
        *FIRST_DEPLOY,
        *cli("stack rm oldRUN --yes", before="deploy --name oldRUN"),
    ]),
    # A service can have 100 routes, and each `domain add` takes one.
    "domains": Group(7, domains, [
        *cli("domain ls", "ingress ls", "traffic", "requests", "status"),
        *live("hosts"),
        *by("kubectl", "get ingresses"),
        *CHANGES,
        *cli("domain add newRUN.test web:8080", "maintenance on", after="maintenance off"),
    ]),
    "volumes": Group(4, volumes, [
        *cli("volume ls", "backup status", "backup now", "volume snapshot v0"),
        *live("volumes"),
        *by("docker", "volume ls"),
        *CHANGES,
        *FIRST_DEPLOY,
    ]),
    "files": Group(1_000, files, [
        *cli("deploy", "build --tag files:RUN --no-cache", "cp data web:/RUN", "cp web:/v0 -"),
        *cli("volume export v0", "volume snapshot v0", "backup now", "backup files v0"),
        *cli("backup get v0 / --tar", "volume restore v0 --backup --yes"),
        *by("dashboard", "/pontoon/v1/volumes"),
        *FIRST_DEPLOY,
    ]),
    "tables": Group(50, tables, [
        *cli("db ls", "db connect -- -c 'select 1'", "db export", "db rotate"),
        *cli("db import dump --yes", after="db undo --discard --yes"),
        *by("dashboard", "/pontoon/v1/databases"),
    ]),
    "backups": Group(3, backups, [
        *cli("backup ls", "backup status", "backup files v0", "backup get v0 file", "backup now"),
        *cli("backup check", "backup verify", "backup prune --yes"),
        *cli("volume restore v0 --backup --yes"),
        *by("dashboard", "/pontoon/v1/backups"),
    ]),
    "lines": Group(20_000, log_lines, [
        *cli("logs", "logs --tail 10", "logs --since 1h", "logs --grep 999"),
        *by("dashboard", "/pontoon/v1/logs?namespace=default&name=shop&grep=999"),
        *by("kubectl", "logs --selector pontoon.io/docker-service --tail -1"),
        *by("docker", "service logs shop_web"),
    ]),
    "keys": Group(200, keys, [
        *by("laptop", "kv ls wide/", "kv export wide/", "kv import keys.json"),
        *by("consul", "kv get -recurse wide/", "kv put one RUN"),
        *by("etcdctl", "get --prefix ''", "put one RUN"),
        *by("dashboard", "/v1/kv/wide/?keys"),
    ]),
}  # fmt: skip
