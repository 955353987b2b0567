"""Scenarios in which the host's firewall decides who reaches published ports and the host."""

import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from clusters import join, wait_for_nodes
from machines import HOST, Failure, Server, run, until
from servers import SHARE, Lab, Skipped, check, check_equal, say
from workloads import (
    APPS,
    PAGE,
    SITE_PORT,
    create,
    fetch,
    load_nginx,
    ready,
    repeated,
    template,
)

STACK_PORT = 8081
CONTAINER_PORT = 8082
#: A program of the host listens at the first, and a pod in the host's network at the second.
HOST_PORT = 9100
DECLARED_PORT = 9200
PUBLISHED = [STACK_PORT, CONTAINER_PORT, SITE_PORT]
#: This computer's addresses, in IPv4 and IPv6.
STRANGER = [HOST, "2001:db8::254"]
PARTNER = ["192.0.2.253", "2001:db8::253"]
#: How long a change of the firewall may take to apply, in seconds.
APPLY_TIMEOUT = 60
DOCKER = "docker --host unix:///run/pontoon/docker.sock"
SERVE = "echo -n 'hello from nginx' > /tmp/index.html; exec busybox httpd -f -p {port} -h /tmp"
COMPOSE_FILE = f"""
services:
  web: {{image: nginx, ports: ["{STACK_PORT}:80"]}}
"""
NFTABLES = """flush ruleset
table inet filter {
    chain input {
        type filter hook input priority filter; policy drop;
        ct state established,related accept
        iif lo accept
        meta l4proto { icmp, ipv6-icmp } accept
        tcp dport 22 accept
    }
    chain forward {
        type filter hook forward priority filter; policy drop;
    }
}
"""
SAVE_NFTABLES = "(echo flush ruleset; nft list table inet filter) > /etc/nftables.conf"


@dataclass
class Firewall:
    """The commands of a firewall. `{family}` is 4 or 6, and `{six}` is empty or 6."""

    enable: str
    allow_from: str
    reload: str

    def allow(self, server: Server, source: str, port: int) -> None:
        family, six = ("6", "6") if ":" in source else ("4", "")
        server.sh(self.allow_from.format(source=source, port=port, family=family, six=six))


UFW = Firewall(
    enable="ufw limit ssh; ufw --force enable",
    allow_from="ufw allow from {source} to any port {port}",
    reload="ufw reload",
)
FIREWALLD = Firewall(
    enable="systemctl enable --now firewalld; firewall-cmd --state",
    allow_from="for kind in '' --permanent; do firewall-cmd $kind --add-rich-rule "
    "'rule family=ipv{family} source address={source} port port={port} protocol=tcp accept'; done",
    reload="firewall-cmd --reload",
)
NFT = Firewall(
    enable=f"echo '{NFTABLES}' > /etc/nftables.conf; systemctl enable --now nftables",
    allow_from="nft add rule inet filter input ip{six} saddr {source} tcp dport {port} accept",
    reload=f"{SAVE_NFTABLES}; systemctl restart nftables",
)


@contextlib.contextmanager
def client_addresses() -> Iterator[None]:
    addresses = [f"{PARTNER[0]}/24", f"{STRANGER[1]}/64", f"{PARTNER[1]}/64"]
    for address in addresses:
        run("ip", "address", "add", address, "dev", "lab", *(["nodad"] if ":" in address else []))
    try:
        yield
    finally:
        for address in addresses:
            run("ip", "address", "delete", address, "dev", "lab")


def ipv6_address(server: Server) -> str:
    return f"2001:db8::{server.address.rpartition('.')[2]}"


def answers(server: Server, client: str, port: int) -> bool:
    host = f"[{ipv6_address(server)}]" if ":" in client else server.address
    curl = ["curl", "-sf", "--noproxy", "*", "--max-time", "3", "--interface", client]
    try:
        return run(*curl, f"http://{host}:{port}/") == PAGE
    except Failure:
        return False


def expect_open(server: Server, clients: list[str], expected: list[int]) -> None:
    """Waits until each client reaches exactly these published ports."""

    def matches() -> bool:
        with ThreadPoolExecutor(len(clients) * len(PUBLISHED)) as pool:
            tries = {(c, p): pool.submit(answers, server, c, p) for c in clients for p in PUBLISHED}
        for client in clients:
            found = [port for port in PUBLISHED if tries[client, port].result()]
            check_equal(f"{server.name}'s open ports for {client}", found, expected)
        return True

    until("the firewall applies", matches, APPLY_TIMEOUT)


def reaches(run_in_container: Callable[[str], str], node: Server, port: int) -> bool:
    """Whether a container gets the page from a port of a node. Fails if it can't even try."""
    wget = f"busybox wget -T 3 -qO- {node.address}:{port} 2> /dev/null"
    return run_in_container(f"busybox sh -c '{wget} || echo closed'") == PAGE


def start_cluster(lab: Lab, firewall: Firewall, binary: str, options: str = "") -> list[Server]:
    """Two dual-stack nodes behind the firewall. Each has a program at a closed port."""
    lab.down()
    first, second = servers = lab.up(2)
    for server in servers:
        server.sh(f"ip address add {ipv6_address(server)}/64 dev eth0 nodad; {firewall.enable}")
        server.sh('systemd-run sh -c "$(cat)"', stdin=SERVE.format(port=HOST_PORT))
    first.sh(f"{binary} install --firewall allow {options}")
    first.sh("pontoon settings set ipv6-prefix=fd00:10::/64 ipv6-relay=true")
    first.sh(f"pontoon firewall allow --node {second.address}")
    join(first, second, "worker", binary, f"--firewall allow {options}")
    wait_for_nodes(first, len(servers))
    return servers


def publish(lab: Lab, servers: list[Server]) -> str:
    """Publishes the ports of a stack, a Service and containers. Returns the deploy's output."""
    first = servers[0]
    for server in servers:
        load_nginx(lab, server)
        server.sh(f"{DOCKER} run --detach --name single --publish {CONTAINER_PORT}:80 nginx")

    serving = {"name": "main", "image": "nginx"}
    site = serving | {"command": ["busybox", "sh", "-c", SERVE.format(port=80)]}
    create(first, f"{APPS}/deployments", "site", template("site", {"containers": [site]}))
    service = {"type": "NodePort", "ipFamilyPolicy": "RequireDualStack"}
    service_port = {"ports": [{"port": 80, "nodePort": SITE_PORT}], "selector": {"app": "site"}}
    create(first, "/api/v1/namespaces/default/services", "site", service | service_port)

    command = ["busybox", "sh", "-c", SERVE.format(port=DECLARED_PORT)]
    exporter = serving | {"command": command, "ports": [{"containerPort": DECLARED_PORT}]}
    pod = {"hostNetwork": True, "containers": [exporter]}
    create(first, f"{APPS}/daemonsets", "exporter", template("exporter", pod))
    ready(first, "site")
    ready(first, "exporter", len(servers))

    first.sh("mkdir -p shop; cat > shop/compose.yaml", stdin=COMPOSE_FILE)
    return first.sh("pontoon deploy shop --yes 2>&1")


def find_app(servers: list[Server]) -> tuple[Server, Callable[[int], bool]]:
    """The node of the stack's app, and a test of whether the app reaches a port of that node."""
    first = servers[0]
    listing = first.sh("pontoon ps -o wide | grep 'shop[_-]web'")
    node = next(one for one in servers if one.name in listing)
    return node, partial(reaches, lambda line: first.sh(f"pontoon exec shop_web -- {line}"), node)


def check_containers(firewall: Firewall, servers: list[Server]) -> None:
    """Containers reach the API and declared ports, but other ports only with a rule."""
    node, app_reaches = find_app(servers)
    until("commands run in the app", lambda: servers[0].sh("pontoon exec shop_web -- busybox id"))
    check(node.succeeds(f"curl -sf {node.address}:{HOST_PORT}"), "the host's program is down")
    check(app_reaches(DECLARED_PORT), "the app can't reach a declared port")
    check(app_reaches(CONTAINER_PORT), "the app can't reach a published port")
    check(not app_reaches(HOST_PORT), "the app reaches a closed port")
    single_reaches = partial(reaches, lambda line: node.sh(f"{DOCKER} exec single {line}"), node)
    check(single_reaches(STACK_PORT), "the container can't reach a published port")
    check(not single_reaches(HOST_PORT), "the container reaches a closed port")

    node.sh(f"pontoon firewall open --containers {HOST_PORT}")
    check(app_reaches(HOST_PORT), "the exception has no effect")
    node.sh(f"pontoon firewall close --containers {HOST_PORT}")
    check(not app_reaches(HOST_PORT), "the exception is still there")
    firewall.allow(node, "10.244.0.0/16", HOST_PORT)
    until("the rule for pods applies", partial(app_reaches, HOST_PORT), APPLY_TIMEOUT)
    say("containers reach only the host's open ports")


def obeys(lab: Lab, firewall: Firewall) -> None:
    servers = first, second = start_cluster(lab, firewall, "/lab/pontoon")
    deployed = publish(lab, servers)
    with client_addresses():
        for server, other in (servers, servers[::-1]):
            for port in PUBLISHED:
                fetching = f"curl -sf --max-time 5 {server.address}:{port}"
                until(f"the other node reaches port {port}", partial(other.sh, fetching))
            expect_open(server, STRANGER + PARTNER, [])
        say("closed ports are closed, except between the nodes")

        named = [line for line in deployed.splitlines() if f"closes port {STACK_PORT}/tcp" in line]
        check(len(named) == 1 and second.name in named[0], f"no rule is named:\n{deployed}")
        say(named[0])
        first.sh(named[0].partition("run there: ")[2])
        expect_open(first, STRANGER + PARTNER, [STACK_PORT])
        expect_open(second, STRANGER + PARTNER, [])
        say("that rule opens the port, on its node")

        for source in PARTNER:
            for port in PUBLISHED:
                firewall.allow(second, source, port)
        expect_open(second, PARTNER, PUBLISHED)
        expect_open(second, STRANGER, [])
        say("a rule for one source admits only that source")

        second.sh(f"{firewall.reload}; systemctl restart pontoon")
        expect_open(second, PARTNER, PUBLISHED)
        expect_open(second, STRANGER, [])
        say("that outlasts a reload and a restart")
    wait_for_nodes(first, len(servers))
    check_containers(firewall, servers)
    lab.down()


def ports_ufw(lab: Lab) -> None:
    """ufw decides about published ports and containers, on two nodes, in IPv4 and IPv6."""
    obeys(lab, UFW)


def ports_firewalld(lab: Lab) -> None:
    """The same with firewalld."""
    obeys(lab, FIREWALLD)


def ports_nftables(lab: Lab) -> None:
    """The same with a plain nftables.conf."""
    obeys(lab, NFT)


def exceptions(server: Server, clients: str) -> list[str]:
    rows = [row.split() for row in server.sh("pontoon firewall ports").splitlines()]
    return [row[0] for row in rows if row[1] == clients and "unconfirmed" in row]


def ports_upgrade(lab: Lab) -> None:
    """What ufw closes stays open in an upgrade from --previous, until the owner decides."""
    if not (SHARE / "previous").exists():
        raise Skipped("name the binary of a release in --previous")
    if "exceptions" in run(SHARE / "previous", "firewall", "--help"):
        raise Skipped("that release already applies the firewall")
    servers = first, second = start_cluster(lab, UFW, "/lab/previous")
    publish(lab, servers)
    node, app_reaches = find_app(servers)
    check(app_reaches(HOST_PORT), "the app can't reach the host's program")
    for server in servers:
        server.sh(f"ufw allow {SITE_PORT}/tcp")
        until("the stack answers", partial(fetch, server, STACK_PORT))

    def visit() -> bool:
        return all(fetch(server, port, 5) for server in servers for port in PUBLISHED)

    with repeated(visit) as visits:
        first.sh("pontoon upgrade /lab/pontoon --all")
        for server in servers:
            listing = partial(server.sh, "pontoon firewall ports | grep unconfirmed")
            until("the exceptions are stored", listing, APPLY_TIMEOUT)
        check(app_reaches(HOST_PORT), "the app has lost the host's program")
    check_equal("failed requests", visits.errors, [])
    say(f"{len(visits.results)} rounds of requests have succeeded")
    say(node.sh("pontoon firewall ports 2>&1"))

    for server in servers:
        published, on_host = exceptions(server, "anyone"), exceptions(server, "containers")
        check_equal("the exceptions", published, [f"{STACK_PORT}/tcp", f"{CONTAINER_PORT}/tcp"])
        is_exact = f"{HOST_PORT}/tcp" in on_host and f"{DECLARED_PORT}/tcp" not in on_host
        check(is_exact, f"the exceptions for containers: {on_host}")
    problems = partial(first.sh, "pontoon problems; true")
    until("they are reported", lambda: "Firewall bypassed" in problems(), APPLY_TIMEOUT)

    for server in servers:
        server.sh(f"pontoon firewall open {STACK_PORT} --from {PARTNER[0]}")
        server.sh(f"pontoon firewall close {CONTAINER_PORT}")
        server.sh(
            f"pontoon firewall close --containers {' '.join(exceptions(server, 'containers'))}"
        )
    check(not app_reaches(HOST_PORT), "the app still reaches the host's program")
    with client_addresses():
        expect_open(second, STRANGER[:1], [SITE_PORT])
        expect_open(second, PARTNER[:1], [STACK_PORT, SITE_PORT])
    until("nothing is reported", lambda: "bypassed" not in problems(), APPLY_TIMEOUT)
    lab.down()
