"""A scenario with servers whose clocks are wrong by a year."""

import time
from functools import partial
from pathlib import Path

from clusters import join
from machines import DAY, Server, boot, run, until
from servers import Lab, check, say
from workloads import create, exists, ready, run_site, site_answers

JOBS = "/apis/batch/v1/namespaces/default/jobs"
YEAR = 365


def clock(lab: Lab) -> None:
    """Clocks that were a year ahead or behind delete nothing and lock nobody out."""
    lab.require_kernel()
    servers = manager, worker = lab.bare(2)
    manager.sh("/lab/pontoon install")
    join(manager, worker, "worker")
    Path("kubeconfig").write_text(manager.sh("pontoon kubeconfig"))
    run_site(lab, manager, replicas=2)
    finish_job(manager)

    for days in (YEAR, 0):
        for server in servers:
            server.cut()
        boot(servers, days_ahead=days)
        check_cluster(servers)
        say(f"the cluster works after a boot with clocks that are {days} days ahead")
    check_old_kubeconfig(lab)

    for server, days in [(worker, YEAR), (worker, -YEAR), (manager, YEAR), (manager, -YEAR)]:
        set_clock(server, days)
        server.sh("systemctl restart --no-block pontoon")
        is_ahead = (server is worker) == (days > 0)
        for command in ("status", "doctor"):
            until(f"`{command}` names the clock", partial(names_clock, worker, command, is_ahead))

        set_clock(server, 0)
        check_cluster(servers)
        check_old_kubeconfig(lab)
        until("the status is clean", lambda: "not been renewed" not in worker.sh("pontoon status"))
        say(f"the cluster has healed after {server.name}'s clock was off by {days:+} days")


def set_clock(server: Server, days_ahead: int) -> None:
    server.sh(f"date --set @{time.time() + days_ahead * DAY}")


def names_clock(server: Server, command: str, is_ahead: bool) -> bool:
    text = server.sh(f"pontoon {command} 2>&1 || true")
    check(("days ahead of" if is_ahead else "days behind") in text, text)
    return True


def finish_job(server: Server) -> None:
    """Leaves a finished Job that expires in a day."""
    container = {"name": "main", "image": "nginx", "command": ["busybox", "true"]}
    pod = {"restartPolicy": "Never", "containers": [container]}
    create(server, JOBS, "kept", {"ttlSecondsAfterFinished": DAY, "template": {"spec": pod}})
    until("the Job is complete", lambda: server.get(f"{JOBS}/kept")["status"].get("completionTime"))


def check_cluster(servers: list[Server]) -> None:
    """The manager reaches each node, each node serves the site, and the Job still exists."""
    manager = servers[0]
    for server in servers:
        metrics = f"/api/v1/nodes/{server.name}/proxy/metrics/resource"
        until(f"the manager reaches {server.name}", partial(manager.get, metrics))
    until("both nodes are ready", lambda: manager.sh("pontoon node ls").count(" Ready ") == 2)

    ready(manager, "site", 2)
    for server in servers:
        site_answers(server)
    check(exists(manager, JOBS, "kept"), "the finished Job was deleted")


def check_old_kubeconfig(lab: Lab) -> None:
    """kubectl runs on this computer, whose clock is right."""
    kubectl = [lab.tool("bin/kubectl"), "--kubeconfig=kubeconfig", "--cache-dir=kubectl-cache"]
    until("kubectl works", lambda: run(*kubectl, "get", "nodes"))
