"""The scenario with the kernel's WireGuard, below a database on a replicated volume."""

import json
from collections.abc import Callable
from functools import partial
from typing import Any

from machines import Server, until
from replicas import Client, Cluster
from servers import Lab, check, check_equal, say

#: Counts the packets of the overlay and of DRBD that leave outside of the tunnel.
COUNTER = """table ip plain { chain leaving {
    type filter hook postrouting priority 400
    oifname != "pontoon-wg" meta l4proto { tcp, udp } th dport { 4789, 17800 } counter
}; }"""
#: Loses the tunnel's large packets without a word.
NARROW = """table ip narrow { chain arriving {
    type filter hook prerouting priority -500
    udp dport 51877 ip length > 1340 drop
}; }"""


def view(server: Server) -> Any:
    return json.loads(server.sh("pontoon status -o json || true"))["tunnel"]


def plain_packets(server: Server) -> int:
    return int(server.sh("nft list table ip plain").partition("packets ")[2].split()[0])


def check_against_wg(cluster: Cluster, server: Server) -> bool:
    """The tool `wg` reads from the kernel what the daemons say."""
    own, others = view(server), [it for it in cluster.lab.servers if it != server]
    check(own and own["isInKernel"], f"{server.name} does not use the kernel's WireGuard")
    device, *peers = (it.split("\t") for it in server.sh("wg show pontoon-wg dump").splitlines())
    check_equal("the device", device[1:3], [own["publicKey"], "51877"])

    expected = {(view(it)["publicKey"], f"{it.address}:51877") for it in others}
    check_equal("the peers", {(key, endpoint) for key, _, endpoint, *_ in peers}, expected)
    for other in others:
        link = own["links"][other.name]
        check(None not in (link["roundTripMs"], link["lastHandshakeSeconds"]), json.dumps(link))
    return True


def wait_for_tunnel(cluster: Cluster) -> None:
    for server in cluster.lab.servers:
        until(f"{server.name} is in the tunnel", partial(check_against_wg, cluster, server))


def wait_for_link(cluster: Cluster, prefix: str) -> None:
    def connects() -> bool:
        lines = cluster.roles()[0].sh("ss -Htn state established").splitlines()
        ends = [line.split()[-1] for line in lines if ":17800" in line]
        return bool(ends) and all(end.startswith(prefix) for end in ends)

    until(f"DRBD connects to {prefix}", connects)
    cluster.heal()


def traffic_enters_the_tunnel(cluster: Cluster, client: Client) -> None:
    writer = cluster.roles()[0]
    writer.sh("nft -f -", stdin=COUNTER)
    until("packets leave in plain text", lambda: plain_packets(writer) > 0)

    cluster.manager.sh("pontoon settings set encryption=true")
    wait_for_tunnel(cluster)
    wait_for_link(cluster, "241.76.")
    before = plain_packets(writer)
    client.wait_for_rows()
    check_equal("packets in plain text", plain_packets(writer), before)


def a_narrow_path_heals(cluster: Cluster, _: Client) -> None:
    def has_lowered_routes(server: Server) -> bool:
        return server.sh("ip route show dev pontoon-vx").count(" mtu ") == 2

    servers, text = cluster.lab.servers, "x" * 50_000
    for server in servers:
        server.sh("nft -f -", stdin=NARROW)
    for server in servers:
        until(f"{server.name} has lowered its routes", partial(has_lowered_routes, server))

    # The manager forwards this to the writer, and DRBD's blocks are large, too.
    until("a large query is answered", lambda: cluster.sql(f"SELECT '{text}'") == text)
    cluster.heal()
    for server in servers:
        server.sh("nft destroy table ip narrow")


def keys_rotate(cluster: Cluster, _: Client) -> None:
    def is_new(server: Server, old: str) -> bool:
        return bool(view(server)["publicKey"] != old)

    before = [(server, view(server)["publicKey"]) for server in cluster.lab.servers]
    cluster.manager.sh("pontoon settings set encryption-key-lifetime=20s")
    for server, old in before:
        until(f"{server.name} has a new key", partial(is_new, server, old))
    cluster.manager.sh("pontoon settings unset encryption-key-lifetime")
    wait_for_tunnel(cluster)


def the_writer_loses_power(cluster: Cluster, _: Client) -> None:
    writer, mirror = cluster.roles()
    writer.cut()
    until("the database has moved", lambda: cluster.roles()[0] == mirror)
    cluster.heal()
    wait_for_tunnel(cluster)


def traffic_leaves_the_tunnel(cluster: Cluster, _: Client) -> None:
    cluster.manager.sh("pontoon settings set encryption=false")
    wait_for_link(cluster, "192.0.2.")
    for server in cluster.lab.servers:
        check_equal("WireGuard devices", server.sh("wg show interfaces"), "")


STEPS: list[Callable[[Cluster, Client], None]] = [
    traffic_enters_the_tunnel,
    a_narrow_path_heals,
    keys_rotate,
    the_writer_loses_power,
    traffic_leaves_the_tunnel,
]


def tunnel(lab: Lab) -> None:
    """Pods and a replicated volume move into the kernel's WireGuard, and out again."""
    cluster = Cluster(lab)
    cluster.set_up()
    with Client(cluster).running() as client:
        for step in STEPS:
            step(cluster, client)
            client.wait_for_rows()
            check_equal("lost rows", client.lost_rows(), set())
            say(step.__name__.replace("_", " "))
    lab.down()
