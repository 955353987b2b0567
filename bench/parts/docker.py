"""Docker's API, with the `docker` command, beside Docker Swarm: services, containers, killed tasks, lost nodes and
memory."""

# Both sides use the same `docker` CLI. Killed tasks restart with no delay, and nodes are killed the
# same way as in the power failure benchmark.
#
# `docker run --rm` spends much of its time in the `docker` CLI itself.

import contextlib
import functools
import http.client
import json
import os
import shutil
import subprocess
import time
import urllib.parse

from cluster import IDLE, IMAGE, PODS, TIMEOUT, Cluster, UnixConnection
from load import CpuOfOthers
from memory import memory_mb, swarm as memory_of_swarm
from peers import SWARM_ONE
from table import combined, joined, summary

# The peers' command, if it is installed.
DOCKER = os.environ.get("DOCKER_CLI") or "docker"
COUNTS = (10, 50, 100)
REPEATS = 5
NETWORKS = ("bridge", "none", "host")
RUNS = 20
LOSSES = 3
REPLICAS = 6


def quoted(filters):
    """Filters as a parameter of a request."""
    return urllib.parse.quote(json.dumps(filters))


class Engine:
    """The Docker API of a machine, and the `docker` command with it."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.socket = cluster.run_dir(name) / "docker.sock"

    def run(self, *args):
        """Runs `docker` and returns its output."""
        command = [DOCKER, "--host", f"unix://{self.socket}", *args]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode:
            raise RuntimeError(f"docker {' '.join(args)}: {result.stderr.strip()}")
        return result.stdout.strip()

    def request(self, method, path, timeout=TIMEOUT):
        """Sends a request, and returns the JSON in the response."""
        with contextlib.closing(UnixConnection(self.socket, timeout)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            text = response.read()
            if response.status >= 300:
                raise OSError(f"{method} {path}: {response.status} {text[:400]}")
            return json.loads(text or "null")

    def tasks(self, service, timeout=TIMEOUT, **filters):
        """The running tasks of a service that match further filters."""
        filters = {"service": [service], "desired-state": ["running"], **filters}
        tasks = self.request("GET", f"/tasks?filters={quoted(filters)}", timeout)
        return [task for task in tasks if task["Status"]["State"] == "running"]

    def create(self, service, replicas, *options):
        """Creates a service, and waits until all of its tasks run."""
        command = ["service", "create", "--quiet", "--detach", "--name", service, "--replicas", str(replicas)]
        self.run(*command, *options, IMAGE, *IDLE)
        path = f"/services?status=true&filters={quoted({'name': [service]})}"
        while self.request("GET", path)[0]["ServiceStatus"]["RunningTasks"] < replicas:
            time.sleep(0.01)

    def remove(self, service):
        """Removes a service, and waits until its pods are gone."""
        self.run("service", "rm", service)
        path = f"{PODS}?labelSelector=pontoon.io%2Fdocker-service%3D{service}"
        name = self.cluster.names[0]
        self.cluster.wait_until(lambda: not self.cluster.api(name, "GET", path)["items"], f"the tasks of {service} are gone")


def timed(action, times, others, clean_up=lambda: None):
    """The cell of the time that an action takes, without the cleaning up after it."""
    samples = []
    for _ in range(times):
        began = time.monotonic()
        action()
        samples.append((time.monotonic() - began) * 1e3)
        clean_up()
    return summary(samples, "ms", others)


def creation_time(engine, count, others):
    """The cell of the time from `service create` until all tasks run."""
    return timed(lambda: engine.create("created", count), REPEATS, others, lambda: engine.remove("created"))


def run_time(engine, network, others):
    """The cell of the time that `docker run` takes."""
    run = functools.partial(engine.run, "run", "--rm", "--network", network, IMAGE, "true")
    run()
    return timed(run, RUNS, others)


def replacement_time(engine, others):
    """The cell of the time from the SIGKILL of a task until a new one runs."""
    engine.create("heal", 5, "--restart-delay", "0s")

    def kill():
        old = engine.tasks("heal")[0]
        engine.request("POST", f"/containers/{old['Status']['ContainerStatus']['ContainerID']}/kill")
        while len([task for task in engine.tasks("heal") if task["ID"] != old["ID"]]) < 5:
            time.sleep(0.02)

    result = timed(kill, REPEATS, others)
    engine.remove("heal")
    return result


def measure_one_node(options, rows, group):
    with Cluster(options, 1) as cluster:
        cluster.load_image()
        engine = Engine(cluster, cluster.names[0])
        engine.create("first", 1)
        engine.remove("first")
        with CpuOfOthers(group) as others:
            created = [creation_time(engine, count, others) for count in COUNTS]
        with CpuOfOthers(group) as others:
            replaced = replacement_time(engine, others)
        with CpuOfOthers(group) as others:
            ran = [run_time(engine, network, others) for network in NETWORKS]
            command_alone = timed(lambda: engine.run("version"), RUNS, others)
        engine.create("idle", 50)
        time.sleep(3)
        daemon, _ = memory_mb(cluster.daemon(cluster.names[0]))
    swarm = options.peers.run("swarm-one", **SWARM_ONE)
    theirs = [swarm and swarm.get(f"service create --replicas {count} ") for count in COUNTS]
    theirs = combined(theirs, f"ms (n={SWARM_ONE['REPS']})")
    rows.add(f"`service create` → {joined(COUNTS)} tasks run, 1 node", combined(created, f"ms (n={REPEATS})"), "Docker", theirs)
    rows.add("a task killed → replaced", replaced, "Docker", swarm and swarm.get("killed task replaced (--restart-delay 0s"))
    docker = options.peers.run("docker-run", N=str(RUNS))
    theirs = [docker and docker.get(f"docker run --rm --network {network} ") for network in NETWORKS]
    label = f"`docker run --rm` of `true`, network {' · '.join(NETWORKS)}"
    rows.add(label, combined(ran, f"ms (n={RUNS})"), "Docker", combined(theirs, f"ms (n={RUNS})"))
    rows.add("of that, the `docker` command itself (`docker version`)", command_alone)
    theirs = memory_of_swarm(options).get("full")
    rows.add("daemon after these tests, with 50 tasks: RSS", (daemon, f"{daemon:.0f} MB", others), "dockerd + containerd", theirs)


def spread(cluster):
    """Waits until all nodes are ready, and distributes the tasks evenly again."""
    cluster.wait_until(lambda: cluster.ready_nodes() == len(cluster.names), "all nodes are ready")
    engine = Engine(cluster, cluster.names[0])

    def is_even():
        nodes = [task["NodeID"] for task in engine.tasks("lost")]
        return len(nodes) == REPLICAS and all(nodes.count(node) == REPLICAS / len(cluster.names) for node in nodes)

    for _ in range(5):
        if is_even():
            return
        engine.run("service", "update", "--quiet", "--detach", "--force", "--update-parallelism", "0", "lost")
        is_updated = lambda: len(engine.tasks("lost", **{"_up-to-date": ["true"]})) == REPLICAS
        cluster.wait_until(is_updated, "all tasks were replaced")
    raise RuntimeError("the scheduler does not distribute the tasks evenly")


def loss_time(cluster, kind):
    """The time in ms from a power loss of the leader or a follower until its tasks run on other nodes."""
    spread(cluster)
    leader = cluster.leader()
    others = [name for name in cluster.names if name != leader]
    victim, observer = (leader, others[0]) if kind == "leader" else (others[-1], leader)
    engine = Engine(cluster, observer)
    nodes = engine.request("GET", "/nodes")
    lost_id = next(node["ID"] for node in nodes if node["Description"]["Hostname"] == victim)
    began = time.monotonic()
    cluster.host("machine", "kill", victim)
    while time.monotonic() - began < TIMEOUT:
        with contextlib.suppress(OSError, http.client.HTTPException):
            tasks = engine.tasks("lost", timeout=1)
            if len([task for task in tasks if task["NodeID"] != lost_id]) == REPLICAS:
                break
        time.sleep(0.02)
    took = (time.monotonic() - began) * 1e3
    cluster.host("machine", "start", victim)
    return took


def measure_three_nodes(options, rows, group):
    losses = {}
    with Cluster(options, 3) as cluster:
        cluster.load_image()
        Engine(cluster, cluster.names[0]).create("lost", REPLICAS, "--restart-delay", "0s")
        for kind in ("follower", "leader"):
            with CpuOfOthers(group) as others:
                losses[kind] = summary([loss_time(cluster, kind) for _ in range(LOSSES)], "ms", others, worst=True)
    swarm = options.peers.run("swarm-three", slow=True, REPS="3")
    for kind, ours in losses.items():
        theirs = swarm and swarm.get(f"{kind} node killed: its tasks run elsewhere")
        rows.add(f"{kind} killed → its tasks run elsewhere", ours, "Docker", theirs)


def measure(options, rows, group):
    if not shutil.which(DOCKER):
        print("   skipped, because docker is not installed (Debian's package docker.io); DOCKER_CLI can name it")
        return
    measure_one_node(options, rows, group)
    measure_three_nodes(options, rows, group)
