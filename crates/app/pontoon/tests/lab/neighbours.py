"""Scenarios about the other software of a server: firewalls, Docker and the kernel's modules."""

from functools import partial

from machines import Server, until
from servers import Lab, check, check_equal, say
from workloads import (
    PAGE,
    SITE_PORT,
    container_ids,
    fetch,
    output,
    run_site,
    site_answers,
)

#: A request from a pod, which needs the cluster's DNS, a Service and another pod.
FROM_POD = "busybox wget -q -T 20 -O - http://site.default.svc.cluster.local"


def pods_reach_each_other(server: Server) -> None:
    site_answers(server)
    script = f"for i in $(busybox seq 30); do {FROM_POD} 2> /dev/null && exit; sleep 2; done"
    check_equal("the page in a pod", output(server, "client", script), PAGE)


def readiness(server: Server) -> str:
    """`Ready`, or the reason why the node is not."""
    conditions = server.get(f"/api/v1/nodes/{server.name}")["status"]["conditions"]
    ready = next(condition for condition in conditions if condition["type"] == "Ready")
    return "Ready" if ready["status"] == "True" else str(ready["reason"])


def flush(lab: Lab) -> None:
    """The node restores its rules after `nft flush ruleset` and a restart of nftables."""
    server = lab.installed()
    run_site(lab, server)
    for command in ("nft flush ruleset", "systemctl restart nftables", "systemctl stop nftables"):
        server.sh(command)
        site_answers(server)
        say(f"the site answers after `{command}`")
    pods_reach_each_other(server)


def ufw(lab: Lab) -> None:
    """ufw blocks pods, the node says so, and the command that it names lets them through."""
    server = lab.installed()
    run_site(lab, server)

    server.sh(f"ufw allow 22,80,443,{SITE_PORT}/tcp && ufw --force enable")
    try:
        until("the node reports ufw", lambda: readiness(server) == "FirewallBlocksPods")
        status = server.sh("pontoon status || true")
        check("pontoon firewall allow" in status, f"no command is named:\n{status}")
        say("the node is not ready, and names the command")

        server.sh("pontoon firewall allow")
        until("the node is ready", lambda: readiness(server) == "Ready")
        pods_reach_each_other(server)
        server.sh("ufw reload")
        site_answers(server)
        say("pods get through ufw")
    finally:
        server.sh("ufw --force reset && nft flush ruleset")


def firewalld(lab: Lab) -> None:
    """The node lets pods through firewalld by itself, also after a reload."""
    server = lab.installed()
    run_site(lab, server)

    trusted = "firewall-cmd --zone trusted --list-interfaces"
    try:
        for command in ("systemctl start firewalld", "firewall-cmd --reload"):
            server.sh(f"{command} && firewall-cmd --add-port 80/tcp --add-port {SITE_PORT}/tcp")
            # The overlay's device matters only once the node has a peer.
            until("the bridge is trusted", lambda: "pontoon0" in server.sh(trusted))
            until("the node is ready", lambda: readiness(server) == "Ready")
            pods_reach_each_other(server)
            say(f"pods get through after `{command}`")
    finally:
        server.sh("systemctl stop firewalld")


def docker(lab: Lab) -> None:
    """Debian's Docker runs beside Pontoon, and neither disturbs the other's containers."""
    server = lab.installed()
    run_site(lab, server)
    before = container_ids(server, "site")

    try:
        server.sh("systemctl start docker && docker load --input /lab/nginx.tar")
        server.sh("docker run --detach --name engine --publish 8081:80 nginx")
        until("Docker's container answers", lambda: fetch(server, 8081))
        check("-P FORWARD DROP" in server.sh("iptables -S FORWARD"), "Docker drops nothing")
        pods_reach_each_other(server)
        say("pods and Docker's containers answer")

        ours = "docker --host unix:///run/pontoon/docker.sock"
        server.sh(f"{ours} run --detach --name ours --publish 8082:80 nginx")
        until("the container of Pontoon's `docker run` answers", lambda: fetch(server, 8082))
        server.sh("systemctl restart docker pontoon && docker start engine")
        for port in (80, SITE_PORT, 8081, 8082):
            until(f"port {port} answers", partial(fetch, server, port))
        until("the pod is adopted", lambda: container_ids(server, "site") == before)
        say("all answer after a restart of both daemons")

        server.sh("pontoon uninstall --purge")
        check("pontoon" not in server.sh("iptables -S; nft list tables"), "rules are left")
        fetch(server, 8081)
        say("Docker's container still answers after `uninstall`")
    finally:
        # Docker leaves its bridge, its rules and forwarding behind.
        lab.down()


def kernel(lab: Lab) -> None:
    """The servers have WireGuard, DRBD and netem."""
    lab.require_kernel()
    server = lab.up(1)[0]
    server.sh(
        """
        ip link add trial type wireguard
        wg set trial listen-port 51820
        tc qdisc add dev trial root netem delay 10ms loss 1%
        ip link delete trial
        modprobe drbd
        drbdsetup status
        """
    )
