"""Scenarios about cgroup v2 and memory."""

import re

from machines import Server, until
from servers import Lab, check, check_equal, say
from workloads import (
    CORE,
    container_ids,
    container_statuses,
    ended,
    load_nginx,
    output,
    ready,
    run_site,
    shell_pod,
    site_answers,
)

PODS = "/sys/fs/cgroup/pontoon"
#: Takes memory without end, a MiB at a time.
HOG = """awk 'BEGIN { s = "x"; for (i = 0; i < 20; i++) s = s s; for (;;) kept[i++] = s i }'"""
DAEMON_PID = "systemctl show --value --property MainPID pontoon"


def limits(lab: Lab) -> None:
    """Limits and metrics on cgroup v2, and AppArmor."""
    lab.require_kernel()
    server = lab.installed()
    check_equal("cgroups", server.sh("stat -f -c %T /sys/fs/cgroup"), "cgroup2fs")
    load_nginx(lab, server)

    files = "memory.max cpu.max /proc/self/attr/current"
    resources = {"limits": {"memory": "32Mi", "cpu": "50m"}}
    script = f"cd /sys/fs/cgroup; cat {files}; while :; do :; done"
    with shell_pod(server, "busy", script, resources=resources):
        with shell_pod(server, "hungry", HOG, resources={"limits": {"memory": "16Mi"}}):
            end = container_statuses(ended(server, "hungry"))[0]["state"]["terminated"]
        check_equal("the end", (end["reason"], end["exitCode"]), ("OOMKilled", 137))
        say("a container that exceeds its memory is killed")

        ready(server, "busy")
        expected = [str(32 << 20), "5000 100000", "pontoon-default (enforce)"]
        until(
            f"the container prints {expected}",
            lambda: server.get(f"{CORE}/pods/busy/log").splitlines() == expected,
        )
        say("a container has its limits and its AppArmor profile")
        check_metrics(server)


def check_metrics(server: Server) -> None:
    def is_measured(metric: str) -> bool:
        text = server.get(f"/api/v1/nodes/{server.name}/proxy/metrics/cadvisor")
        values = re.findall(rf'^{metric}{{.*pod="busy".*}} (\S+)', text, re.MULTILINE)
        return any(float(value) > 0 for value in values)

    until("throttling counts", lambda: is_measured("container_cpu_cfs_throttled_periods_total"))
    until("memory counts", lambda: is_measured("container_memory_working_set_bytes"))
    until("`top` has the pod", lambda: "busy" in server.sh("pontoon top pods"))

    # The limit on all pods is not the size of the node.
    status = server.get(f"/api/v1/nodes/{server.name}")["status"]
    total = server.sh("awk '/^MemTotal/ { print $2 }' /proc/meminfo")
    check_equal("the node's memory", status["capacity"]["memory"], f"{total}Ki")
    say("the metrics have the container's memory and throttling")


def processes(lab: Lab) -> None:
    """Pods cannot take all processes of the server, and are no part of the daemon's unit."""
    lab.require_kernel()
    server = lab.installed()
    run_site(lab, server)

    in_unit = "cat /sys/fs/cgroup/system.slice/pontoon.service/cgroup.procs | xargs ps -o comm= -p"
    until(
        "the shims and the proxy have left the daemon's unit",
        lambda: not {"pontoon-shim", "pontoon-proxy"} & set(server.sh(in_unit).split()),
    )
    before = container_ids(server, "site")
    cursor = server.sh("journalctl -n 0 --show-cursor --quiet").removeprefix("-- cursor: ")
    server.sh("systemctl restart pontoon")
    site_answers(server)
    until("the pod is adopted", lambda: container_ids(server, "site") == before)
    log = server.sh(f"journalctl --after-cursor '{cursor}' _PID=1")
    check(not re.search(r"\(pontoon-(shim|proxy)\)", log), f"systemd has found leftovers:\n{log}")
    say("systemd finds no shim and no proxy in the daemon's unit")

    most = server.sh("sysctl -n kernel.threads-max")
    server.sh("sysctl kernel.threads-max=500")
    try:
        until("the limit follows", lambda: server.sh(f"cat {PODS}/pids.max") == "250")
        script = "(for i in $(busybox seq 500); do sleep 9999 & done); echo full; exec sleep 9999"
        with shell_pod(server, "forks", script):
            until("a fork is refused", lambda: "can't fork" in server.get(f"{CORE}/pods/forks/log"))
            server.sh("pontoon status")
    finally:
        server.sh(f"sysctl kernel.threads-max={most}")
    until("the limit follows", lambda: int(server.sh(f"cat {PODS}/pids.max")) > 500)
    say("a pod that forks without end leaves processes for the server")


def huge_pages(lab: Lab) -> None:
    """Pontoon's processes take no huge pages, and containers still can."""
    lab.require_kernel()
    server = lab.installed()
    check("[always]" in server.sh("cat /sys/kernel/mm/transparent_hugepage/enabled"), "not on")
    run_site(lab, server)

    sizes = server.sh(
        f"""
        for pid in $({DAEMON_PID}) $(pgrep -x 'pontoon-(shims?|proxy)'); do
            echo $(cat /proc/$pid/comm) $(awk '/^Anon/ {{ print $2 }}' /proc/$pid/smaps_rollup)
        done
        """
    )
    for name, anonymous, huge in map(str.split, sizes.splitlines()):
        say(f"{name} has {anonymous} KiB of anonymous memory, {huge} of them in huge pages")
    check("pontoon-proxy" in sizes and "pontoon-shim " in sizes, "a process is missing")
    check(all(line.endswith(" 0") for line in sizes.splitlines()), "huge pages are in use")

    # dd keeps its buffer while it waits for the pipe.
    script = """
        busybox dd if=/dev/zero bs=32M count=1 | {
            head -c 1 > /dev/null
            awk '/^anon_thp/ { print $2 }' /sys/fs/cgroup/memory.stat
        }
        """
    huge = output(server, "huge", script).splitlines()[0]
    check(int(huge) > 0, "a container gets no huge pages")
    say(f"a container has {int(huge) >> 20} MiB in huge pages")


def memory(lab: Lab) -> None:
    """A pod without a limit takes all memory of a server with 1 GB, and only that pod dies."""
    lab.require_kernel()
    server = lab.installed()
    run_site(lab, server)
    before = (container_ids(server, "site"), server.sh(DAEMON_PID))
    cursor = server.sh("journalctl -k -n 0 --show-cursor --quiet").removeprefix("-- cursor: ")

    with shell_pod(server, "hog", HOG):
        status = ended(server, "hog")["status"]
    reason = status.get("reason") or status["containerStatuses"][0]["state"]["terminated"]["reason"]
    check(reason in ("Evicted", "OOMKilled"), f"the pod has ended otherwise: {status}")
    say(f"the pod has ended as {reason}")

    site_answers(server)
    after = (container_ids(server, "site"), server.sh(DAEMON_PID))
    check_equal("the site's containers and the daemon", after, before)
    log = server.sh(f"journalctl -k --after-cursor '{cursor}'")
    check("global_oom" not in log, f"the server itself has run out of memory:\n{log}")
    say("the site and the daemon have survived, and the server has not run out of memory")

    # The node would take no pods for five minutes.
    server.sh("systemctl restart pontoon")
