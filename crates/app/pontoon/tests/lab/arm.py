"""The scenario in which an emulated arm64 server joins a cluster of x86."""

import http.client
import json
from collections.abc import Callable
from contextlib import closing
from functools import partial

from clusters import join
from machines import ArmServer, Server, boot, until
from servers import SHARE, Lab, Skipped, check, check_equal, say
from workloads import APPS, SITE, create, expose, load_nginx, pods, ready, template

HELLO = {"name": "main", "image": "pontoon.local/hello"}


def node(manager: Server, server: Server) -> dict[str, object]:
    nodes = json.loads(manager.sh("pontoon node ls -o json"))["nodes"]
    return next((it for it in nodes if it["name"] == server.name), {})


def hello_pod(manager: Server) -> str:
    return str(ready(manager, "hello")[0]["metadata"]["name"])


def answering_pod(server: Server) -> str:
    with closing(http.client.HTTPConnection(server.address, timeout=60)) as connection:
        connection.request("GET", "/", headers={"Host": SITE})
        response = connection.getresponse()
        check_equal("the site's status", response.status, 200)
        return str(json.load(response)["pod"])


def check_site(manager: Server, arm: Server) -> None:
    pod = hello_pod(manager)
    for server in (manager, arm):
        answered = until(f"{server.name} serves the site", partial(answering_pod, server))
        check_equal("the site's pod", answered, pod)


def it_joins(_: Lab, manager: Server, arm: ArmServer) -> None:
    join(manager, arm, "worker", "/lab/arm64")
    until("it is ready", lambda: node(manager, arm).get("status") == "Ready")
    check_equal("its architecture", node(manager, arm)["architecture"], "arm64")


def both_servers_serve_a_site_on_it(_: Lab, manager: Server, arm: ArmServer) -> None:
    pod = {"containers": [HELLO], "nodeSelector": {"kubernetes.io/arch": "arm64"}}
    create(manager, f"{APPS}/deployments", "hello", template("hello", pod))
    expose(manager, "hello", 8080, 30080)

    backend = {"service": {"name": "hello", "port": {"number": 8080}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
    create(manager, ingresses, "hello", {"rules": [{"host": SITE, "http": {"paths": paths}}]})
    check_site(manager, arm)


def logs_and_exec_work(_: Lab, manager: Server, __: ArmServer) -> None:
    pod = hello_pod(manager)
    check("listening on port 8080" in manager.sh(f"pontoon logs {pod}"), "the log lacks its line")

    # The request needs the node's DNS and its rules for Services, too.
    answer = manager.sh(
        f"pontoon exec {pod} -- /pontoon hello get --timeout-ms 60000 http://hello:8080/"
    )
    check(pod in answer, f"another answer: {answer}")


def pods_of_an_x86_image_leave_it(lab: Lab, manager: Server, arm: ArmServer) -> None:
    load_nginx(lab, manager)
    pod = {"containers": [{"name": "main", "image": "nginx"}]}
    create(manager, f"{APPS}/deployments", "x86", template("x86", pod) | {"replicas": 2})
    nodes = [it["spec"]["nodeName"] for it in ready(manager, "x86", 2)]
    check_equal("their nodes", nodes, [manager.name] * 2)

    def evictions() -> int:
        events = manager.get("/api/v1/events")["items"]
        return sum(event["reason"] == "UnsupportedPlatform" for event in events)

    before = until(f"a pod was evicted from {arm.name}", evictions)
    manager.request("PATCH", f"{APPS}/deployments/x86", {"spec": {"replicas": 4}})
    ready(manager, "x86", 4)
    check_equal("evictions, after more pods have started", evictions(), before)

    manager.request("DELETE", f"{APPS}/deployments/x86")
    until("the pods are gone", lambda: not pods(manager, "x86"))


def an_upgrade_needs_its_binary(_: Lab, manager: Server, arm: ArmServer) -> None:
    error = manager.refusal("pontoon upgrade /lab/pontoon --all")
    check(f"{arm.name} needs a binary for arm64" in error, f"another error: {error}")

    # With a byte at its end, it is another binary.
    (SHARE / "arm64-next").write_bytes((SHARE / "arm64").read_bytes() + b"\0")
    (SHARE / "arm64-next").chmod(0o755)
    manager.mount_share()
    manager.sh("pontoon upgrade /lab/pontoon /lab/arm64-next --all")

    size = arm.sh("stat -L -c %s /proc/$(systemctl show --value --property MainPID pontoon)/exe")
    check_equal("the size of its binary", int(size), (SHARE / "arm64-next").stat().st_size)
    check_site(manager, arm)


def the_site_answers_through_the_tunnel(_: Lab, manager: Server, arm: ArmServer) -> None:
    def round_trip() -> object:
        link = node(manager, arm).get("tunnel")
        return isinstance(link, dict) and link["roundTripMs"]

    manager.sh("pontoon settings set encryption=true")
    until("it answers in the tunnel", round_trip)
    check_site(manager, arm)


def it_boots_with_pages_of_16_kib(lab: Lab, manager: Server, arm: ArmServer) -> None:
    arm.sh("sync")
    arm.cut()
    arm.pages = "16k"
    boot([arm])
    check("16 kB" in arm.sh("grep -m 1 KernelPageSize /proc/self/smaps"), "other pages")

    # Until the manager has noticed the reboot, it shows a pod that may be replaced.
    until("it serves the site", lambda: answering_pod(arm) == hello_pod(manager))
    check_site(manager, arm)
    logs_and_exec_work(lab, manager, arm)


STEPS: list[Callable[[Lab, Server, ArmServer], None]] = [
    it_joins,
    both_servers_serve_a_site_on_it,
    logs_and_exec_work,
    pods_of_an_x86_image_leave_it,
    an_upgrade_needs_its_binary,
    the_site_answers_through_the_tunnel,
    it_boots_with_pages_of_16_kib,
]


def arm64(lab: Lab) -> None:
    """An emulated server with the binary of --arm64 joins an x86 cluster, and serves a site."""
    if not (SHARE / "arm64").exists():
        raise Skipped("name a binary for arm64 in --arm64")

    manager = lab.bare(1)[0]
    manager.sh("/lab/pontoon install")
    lab.arm.pages = "4k"
    boot([lab.arm])
    for step in STEPS:
        step(lab, manager, lab.arm)
        say(step.__name__.replace("_", " "))
    lab.down()
