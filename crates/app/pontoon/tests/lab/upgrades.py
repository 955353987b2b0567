"""Scenarios that upgrade three managers and a worker from a released binary."""

import itertools
from functools import partial

from clusters import join, wait_for_nodes
from installs import BROKEN_BINARY
from machines import Server, boot, until
from servers import SHARE, Lab, Skipped, check, check_equal, say
from workloads import (
    CORE,
    check_rows,
    container_statuses,
    fetch,
    repeated,
    run_database,
    run_site,
    site_answers,
    writes,
)

STACK_PORT = 8081
#: With Swarm semantics, each task gets a read-only copy of `./notes`.
COMPOSE_FILE = f"""
services:
  web:
    image: nginx
    ports: ["{STACK_PORT}:80"]
    environment: {{WORD: first}}
    volumes: ["./notes:/notes"]
    deploy: {{replicas: 2}}
  db:
    image: postgres:17
    environment: {{POSTGRES_PASSWORD: secret}}
    volumes: ["data:/var/lib/postgresql/data"]
volumes: {{data: {{}}}}
"""


def binary_size(name: str) -> str:
    """Two builds can have the same version, but hardly the same size."""
    if not (SHARE / name).exists():
        raise Skipped(f"name the binary of a release in --{name}")
    return str((SHARE / name).stat().st_size)


def daemon_sizes(servers: list[Server]) -> list[str]:
    size = "stat -L -c %s /proc/$(systemctl show --value --property MainPID pontoon)/exe"
    return [server.sh(size) for server in servers]


def containers(server: Server) -> list[tuple[str, str, int]]:
    """The pod, ID and number of restarts of each running container."""
    return sorted(
        (pod["metadata"]["name"], status["containerID"], status["restartCount"])
        for pod in server.get(f"{CORE}/pods")["items"]
        for status in container_statuses(pod)
        if "running" in status["state"]
    )


def ports(server: Server) -> dict[str, object]:
    services = server.get(f"{CORE}/services")["items"]
    return {service["metadata"]["name"]: service["spec"].get("ports") for service in services}


def deploy(server: Server, word: str) -> None:
    """Deploys the stack with another variable, and checks that its service has it."""
    server.sh(f"sed -i 's/WORD: [a-z]*/WORD: {word}/' shop/compose.yaml; pontoon deploy shop --yes")
    found = server.sh("pontoon exec shop_web -- busybox sh -c 'echo $WORD; cat /notes/a'")
    check_equal("the variable and the file", found.split(), [word, "noted"])


def start_cluster(lab: Lab, binary: str) -> list[Server]:
    """Starts a site, a database and a stack with Swarm semantics."""
    servers = [*lab.bare(3), lab.fourth]
    boot([lab.fourth])
    first = servers[0]
    first.sh(f"{binary} install")
    for server, role in zip(servers[1:], ["manager", "manager", "worker"], strict=True):
        join(first, server, role, binary)
    wait_for_nodes(first, len(servers))
    run_site(lab, first, replicas=len(servers))
    run_database(lab, first)

    first.sh("mkdir -p shop/notes; echo noted > shop/notes/a")
    first.sh("cat > shop/compose.yaml", stdin=COMPOSE_FILE)
    # Up to 0.6.0, a stack gets Swarm semantics if it takes over such services.
    first.sh("cd shop; pontoon compose up --detach")
    deploy(first, "second")
    stack = first.get("/apis/pontoon.io/v1/namespaces/default/stacks/shop")
    check_equal("the semantics", stack["spec"]["version"].get("semantics", "swarm"), "swarm")

    for server in servers:
        site_answers(server)
        until("the stack answers", partial(fetch, server, STACK_PORT))
    return servers


def upgrade(lab: Lab) -> None:
    """A cluster upgrades from --previous and rolls back, while sites and a database serve."""
    old = binary_size("previous")
    new = binary_size("pontoon")
    check(old != new, "the previous binary is the same as this one")
    servers = start_cluster(lab, "/lab/previous")
    first = servers[0]
    before = containers(first), ports(first)

    def check_cluster(binary: str) -> None:
        check_equal("the daemons' binaries", daemon_sizes(servers), [binary] * len(servers))
        check_equal("the containers and ports", (containers(first), ports(first)), before)

    turns = itertools.cycle(itertools.product([80, STACK_PORT], servers))

    def visit() -> bool:
        port, server = next(turns)
        return fetch(server, port)

    with repeated(visit) as visits, writes(lab, servers[-1]) as written:
        with repeated(lambda: daemon_sizes(servers).count(new)) as counts:
            first.sh("pontoon upgrade /lab/pontoon --all")
        check_cluster(new)
        check({1, 2, 3} <= set(counts.results), f"not one after the other: {counts.results}")
        say("the servers were upgraded one after the other")

        (SHARE / "broken").write_text(BROKEN_BINARY)
        error = first.refusal("pontoon upgrade /lab/broken --all")
        check("0 of 4 nodes are" in error, f"the broken upgrade has failed otherwise:\n{error}")
        check_cluster(new)
        say("a broken upgrade was rolled back on the first server, and has reached no other")

        first.sh("pontoon upgrade --rollback --all")
        check_cluster(old)
        say("all servers were rolled back")

    check_equal("failed requests", visits.errors + written.errors, [])
    check_rows(lab, first, written)
    say(f"all {len(visits.results)} requests and {len(written.results)} writes have succeeded")
    deploy(first, "third")
    say("the previous version deploys the stack again")


def offline_upgrade(lab: Lab) -> None:
    """A cluster on --older is refused a rolling upgrade, and follows the guide's offline steps."""
    old = binary_size("older")
    servers = start_cluster(lab, "/lab/older")
    *managers, worker = servers
    first = managers[0]
    before = containers(first)

    for server, command in [
        (first, "pontoon upgrade /lab/pontoon --all"),
        (first, "/lab/pontoon install"),
        (worker, "/lab/pontoon install"),
    ]:
        error = server.refusal(command)
        check("older than" in error and first.name in error, f"another refusal:\n{error}")
        say(error)
    check_equal("the daemons' binaries", daemon_sizes(servers), [old] * len(servers))

    turns = itertools.cycle(servers)
    with repeated(lambda: fetch(next(turns), 80)) as visits, writes(lab, worker) as written:
        for server in servers:
            server.sh("systemctl stop pontoon")
        for server in servers:
            server.sh("/lab/pontoon install --no-start")
        for server in [worker, *managers]:
            server.sh("systemctl daemon-reload; systemctl start pontoon")
        wait_for_nodes(first, len(servers))
        until("the cluster has no problem", lambda: first.succeeds("pontoon status"))

    check_equal("the daemons' binaries", daemon_sizes(servers), [binary_size("pontoon")] * 4)
    check_equal("the containers", containers(first), before)
    check_equal("failed requests", visits.errors + written.errors, [])
    check_rows(lab, first, written)
    say(f"all {len(visits.results)} requests and {len(written.results)} writes have succeeded")
    deploy(first, "third")
    say("the new version deploys the stack")
