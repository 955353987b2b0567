"""A year of deploys, cron jobs and backups in minutes, on nodes with small disks and few pod IPs.

Only the wall clock moves. Timers on the monotonic clock, such as the one that expires events, need
`bench/soak`.
"""

import os
from datetime import datetime, timedelta
from functools import partial

from clocks import YEAR, set_clock
from machines import Failure, Kernel, Server, until
from servers import Lab, check, check_equal, say
from workloads import CORE, Object, ready
from year_cluster import (
    BACKUPS,
    MACHINES,
    NODES,
    POD_IPS,
    TIMEOUT,
    WORKERS,
    check_shop,
    create_cluster,
    create_machines,
    deploy,
    disk_usage,
    fill_disks,
    query,
    run_peers,
)

#: A node takes a jump of more than 30 days for a wrong clock.
STEP_DAYS = 29
DEPLOYS_PER_STEP = 2
#: Restore tests are slow, so they only run in every fourth step.
VERIFY_DAYS = 100
#: The oldest of these backups is older than any build that the cluster keeps.
KEPT_MONTHS = 5
RETENTION = f"--keep-last 1 --keep-{{hourly,daily,weekly}}=0 --keep-monthly {KEPT_MONTHS}"


def year(lab: Lab) -> None:
    """After a year on small disks, all backups restore, versions roll back and pods connect."""
    server = boot_server(lab)
    try:
        create_cluster(server)
        versions = pass_time(server, int(os.environ.get("PONTOON_DAYS", YEAR)))
        backups = retained_backups(server, list(versions))
        check_rollbacks(server, max(versions.values()))
        check_pod_network(server)
        remove_machines(server, *NODES)
        for backup in backups:
            check_restore(server, backup, versions[backup["round"]])
    except Failure:
        print(server.sh(f"pontoon status || true; tail -n 30 {MACHINES}/*/machine.log || true"))
        raise
    lab.down()


def boot_server(lab: Lab) -> Server:
    lab.require_kernel()
    # A server that is already up might share this computer's kernel, and so its clock.
    lab.down()
    cores = os.sched_getaffinity(0)
    if lab.kernel == Kernel.UML:
        # Each system call switches between two of its processes, which is faster on one core.
        os.sched_setaffinity(0, {max(cores)})
    try:
        return lab.up(1)[0]
    finally:
        os.sched_setaffinity(0, cores)


def pass_time(server: Server, days: int) -> dict[str, int]:
    """Returns the version of the app and its data that each round of backups must contain."""
    run_peers(server, "old-peers", replicas=2)
    deploy(server, 1)
    server.sh(f"pontoon backup setup {BACKUPS} {RETENTION} --verify-every {VERIFY_DAYS}d")
    versions = {wait_for_backups(server): 1}
    fill_disks(server)

    version = 1
    for day in range(STEP_DAYS, days + STEP_DAYS, STEP_DAYS):
        for _ in range(DEPLOYS_PER_STEP):
            version += 1
            deploy(server, version)
        set_clock(server, day)
        versions[wait_for_backups(server)] = version
        until("the cron job has run", partial(has_report, server, version), TIMEOUT)
        check_shop(server, "manager", version, version)
        usage = (disk_usage(server, node) for node in NODES)
        disks = ", ".join(f"{used / total:.0%}" for used, total in usage)
        say(f"day {day}: version {version} is deployed and backed up; the disks are at {disks}")
    return versions


def has_report(server: Server, version: int) -> bool:
    return f" on {version}." in server.sh("pontoon logs shop_report --since 1h")


def older_than(times: dict[str, str | None], limit: datetime) -> list[str]:
    return [name for name, at in times.items() if not at or datetime.fromisoformat(at) < limit]


def wait_for_backups(server: Server) -> str:
    """Waits for the scheduled backups, prune, check and restore tests, and returns their round."""

    def finished_round() -> str:
        status = server.get("/pontoon/v1/backups")
        times = dict.fromkeys(("cluster", "images", "prune", "check"))
        times |= {name: job.get("succeeded") for name, job in status["jobs"].items()}
        tests = {"cluster": times.pop("verify", None)}
        for volume in status["volumes"]:
            times[volume["dockerName"]] = volume["record"].get("succeeded")
            tests[volume["dockerName"]] = volume["restore"]["restored"]

        start = datetime.fromisoformat(status["round"])
        due = older_than(times, start)
        # Restore tests don't run in the first hour.
        if start - datetime.fromisoformat(status["settings"]["since"]) > timedelta(hours=1):
            untested = older_than(tests, start - timedelta(days=VERIFY_DAYS))
            due += [f"the restore test of {name}" for name in untested]
        check(not due and not status["problems"], f"{due} are still due: {status}")
        return str(status["round"])

    return until("the scheduled backup jobs are done", finished_round, TIMEOUT)


def retained_backups(server: Server, rounds: list[str]) -> list[Object]:
    """Checks what the prunes have kept, and returns the backups of the cluster state."""
    # After a clock jump, a prune ignores the skipped time, so the newest round displaces nothing.
    last_of_month = {start[: len("2000-01")]: start for start in rounds[:-1]}
    expected = {*list(last_of_month.values())[-KEPT_MONTHS:], rounds[-1]}

    snapshots = query(server, "backup ls")["snapshots"]
    states = [snapshot for snapshot in snapshots if snapshot["kind"] == "cluster"]
    check_equal("the retained rounds", {state["round"] for state in states}, expected)
    # This means that restoring each state also restores each volume backup.
    for name in ("shop_files", "shop_rows"):
        found = [s["round"] for s in snapshots if name in (v["dockerName"] for v in s["volumes"])]
        check_equal(f"the backups of {name}", sorted(found), sorted(expected))
    say(f"the prunes kept {len(expected)} of {len(rounds)} rounds of backups")
    return states


def check_rollbacks(server: Server, latest: int) -> None:
    """Goes from oldest to newest, because each rollback pushes the oldest out of the history."""
    history = query(server, "stack history shop")["deployments"]
    running = latest
    for version in sorted(deployment["number"] for deployment in history):
        try:
            server.sh(f"pontoon rollback shop --to {version}")
            running = version
            say(f"rolled back to version {version}")
        except Failure as failure:
            # On a full disk, only the last two good versions are guaranteed to keep their builds.
            if version >= latest - 1 or "no longer exists" not in str(failure):
                raise
            say(f"version {version} was refused, because its build was removed to free space")
        check_shop(server, "manager", running, latest)


def check_pod_network(server: Server) -> None:
    """Gives every free pod IP to a new pod, and connects each pair of Kubernetes pods."""
    peers = ready(server, "old-peers", 2)
    for node in WORKERS:
        selector = f"spec.nodeName={node},status.phase=Running"
        running = server.get(f"{CORE}/pods?fieldSelector={selector}")["items"]
        free = POD_IPS - sum("deletionTimestamp" not in pod["metadata"] for pod in running)
        run_peers(server, f"peers-{node}", free, node)
        peers += ready(server, f"peers-{node}", free)

    urls = " ".join(f"http://{pod['status']['podIP']}:8000/" for pod in peers)
    for name in (pod["metadata"]["name"] for pod in peers):
        responses = server.sh(f"pontoon exec {name} -- timeout {TIMEOUT} wget -O- {urls}")
        check_equal(f"the responses to {name}", responses.split(), ["ok"] * len(peers))
    say(f"all pod IPs are in use, and {len(peers)} pods reach each other")


def check_restore(server: Server, backup: Object, version: int) -> None:
    """Uses a disaster recovery drill, which can't add or prune backups that are yet to be tried."""
    create_machines(server, "empty")
    server.sh(f"pontoon backup restore {BACKUPS} --time {backup['id']} --rehearsal")
    check_shop(server, "empty", version, version)
    remove_machines(server, "empty")
    say(f"the backup of {backup['time'][:10]} restored version {version} on an empty server")


def remove_machines(server: Server, *names: str) -> None:
    for name in names:
        log = f"{MACHINES}/{name}/machine.log"
        check_equal(f"panics on {name}", server.sh(f"sed -n '/panicked/p' {log}"), "")
    server.sh(f"pontoon machine kill {' '.join(names)}; pontoon machine rm {' '.join(names)}")
