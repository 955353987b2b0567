"""etcd's API: Pontoon against etcd, on one node and on three, with the same two clients.

The servers of both sides run in the same network: one network namespace per node, connected by a bridge. Pontoon serves
plaintext only to root on loopback, so on both sides the clients run in the leader's namespace and connect to the leader.
Between nodes Pontoon uses TLS, etcd does not.
"""

# The benchmark uses 10,000 keys with 256 B values, and reports the median of three 1 s runs. Both
# clusters are up at the same time, and the same clients alternate between them through the same
# NAT. Pontoon uses TLS between nodes, while etcd doesn't. Pontoon also runs full nodes, including
# the Kubernetes API, controllers and agent.
#
# Watch latency is the time from a put request to the matching event, with one put every 20 ms.
# Leader failover is measured the same way as in the power failure benchmark. etcd's RSS includes
# its memory-mapped database file.
#
# The etcd API on three nodes spends most of its time on HTTP/2, socket I/O and memory allocation.
# Linearizable reads wait for a heartbeat round, which is shared by all pending reads. You can skip
# that wait with `--etcd-lease-reads` (see Durability).
#
# The cluster store keeps all keys and values in memory.

import contextlib
import copy
import functools
import json
import os
import pathlib
import re
import shutil
import signal
import statistics
import subprocess
import tempfile
import time

from cluster import Cluster
from load import CpuOfOthers
from memory import cpu_seconds, memory_mb
from table import format_number, joined, series, summary

CLIENTS = (1, 16, 64, 256, 1000)
CONNECTIONS = 16
WATCHERS = 1000
EVENTS_PER_SECOND = 50
LEASES = 64
KEYS = 10_000
BYTES = 256
LEADER_FAILURES_MAX = 5
PORT = 2379
LOOPBACK = f"127.0.0.1:{PORT}"
TIMEOUT = 300
FIELD = re.compile(r"(\w+)=([\w.]+)")
OPS = {"put": "puts", "lin": "linearizable reads", "ser": "serializable reads", "mixed": "90 % reads, 10 % puts"}


def describe_rates(results, others):
    failed = sum(result["errs"] for result in results)
    return series([result["ops_s"] for result in results], f"/s, {failed:.0f} failed" if failed else "/s", others)


def describe_latency(results, others):
    p50, p99 = (results[0][name] / 1e3 for name in ("p50_us", "p99_us"))
    return p99, f"{p99:.2f} ms (p50 {p50:.2f})", others


def measure_in_turn(op, clients, group, sides, describe):
    """Runs a load repeatedly with each number of clients, and returns for each of `sides` the cell that `describe` makes of the medians.
    A side is a pair of nodes and their client; `client(count)` returns the output of `count` clients. The sides take turns, so that a
    change of the machine's speed affects all of them."""
    results = [[] for _ in sides]
    with CpuOfOthers(group) as others:
        for count in clients:
            all_runs = [[] for _ in sides]
            for repeat in range(sides[0][0].options.repeats):
                # What a server does in the background after its turn must not always slow down the same one.
                for (nodes, client), runs in list(zip(sides, all_runs))[:: -1 if repeat % 2 else 1]:
                    runs.append(nodes.run_client(client, count))
            for (nodes, _), runs, of_side in zip(sides, all_runs, results):
                medians = {name: statistics.median(run[name] for run in runs) for name in runs[0]}
                of_side.append({**medians, "errs": sum(run["errs"] for run in runs)})
                text = " ".join(f"{name}={format_number(value)}" for name, value in of_side[-1].items())
                print(f"   {nodes.name}, {nodes.count}: {op} {text}", flush=True)
    return [describe(of_side, others) for of_side in results]


@contextlib.contextmanager
def side_by_side(options, kinds, count):
    """Runs a cluster of `count` nodes for each of `kinds` at the same time, each in its own directory."""
    with contextlib.ExitStack() as stack:
        sides = []
        for kind in kinds:
            own = copy.copy(options)
            own.scratch = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.scratch)))
            sides.append(stack.enter_context(kind(own, count)))
        yield sides


class Nodes:
    """A cluster that serves an API, with one server per machine."""

    name = "?"
    port = PORT

    def __init__(self, options, count):
        self.options, self.count = options, count
        self.cluster = None

    def __exit__(self, *error):
        self.cluster.__exit__(*error)

    @property
    def endpoints(self):
        return [f"{self.cluster.machine(name)['address']}:{self.port}" for name in self.cluster.names]

    def endpoint(self, name):
        return self.endpoints[self.cluster.names.index(name)]

    def leader(self):
        leaders = []

        def has_leader():
            leaders.append(self.cluster.leader())
            return leaders[-1] in self.cluster.names

        self.cluster.wait_until(has_leader, "there is a leader")
        return leaders[-1]

    def leader_first(self):
        """The endpoints, beginning with the leader's. A single client uses the first, which must have the same role on both sides."""
        leader = self.endpoint(self.leader())
        return sorted(self.endpoints, key=lambda endpoint: endpoint != leader)

    def command_inside(self, name: str, *command: object) -> list[str]:
        """The command line that runs a command in the network namespace of a machine."""
        return ["nsenter", f"--net=/proc/{self.cluster.machine(name)['pid']}/ns/net", *map(str, command)]

    def inside(self, name, *command, **options):
        """Starts a process in the network namespace of a machine."""
        return subprocess.Popen(self.command_inside(name, *command), text=True, **options)

    def forward_port(self, name):
        """Forwards the machine's port to its loopback address."""
        rules = f"table ip bench {{ chain in {{ type nat hook prerouting priority -100; tcp dport {PORT} dnat to 127.0.0.1; }}; }}"
        script = f"echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet && nft '{rules}'"
        if self.inside(name, "sh", "-c", script).wait():
            raise RuntimeError(f"cannot forward port {PORT} of {name}")

    def cpu_seconds(self):
        """The CPU time of all servers."""
        return sum(cpu_seconds(self.pid(name)) for name in self.cluster.names)

    def run_client(self, client, count):
        """The numbers in the last line that a client prints, and the servers' CPU time per operation in µs."""
        cpu_before = self.cpu_seconds()
        line = client(count).strip().splitlines()[-1]
        cpu = self.cpu_seconds() - cpu_before
        fields = {name: float(value) for name, value in FIELD.findall(line) if name != "op"}
        return {**fields, "cpu_us": cpu / max(fields["ops"], 1) * 1e6}

    def wait(self, name):
        """Waits until a server responds to a linearizable read."""
        command = [self.options.bin / "examples/etcd_load", "wait", LOOPBACK, "1", "1", str(TIMEOUT)]
        subprocess.run(self.command_inside(name, *command), check=True, capture_output=True)


class Pontoon(Nodes):
    name = "Pontoon"
    environment = {"PONTOON_ETCD_LISTEN": LOOPBACK, "PONTOON_ETCD_INSECURE": "true"}

    def __enter__(self):
        self.cluster = Cluster(self.options, self.count, environment=self.environment)
        self.cluster.__enter__()
        try:
            for name in self.cluster.names:
                self.wait(name)
        except BaseException:
            self.__exit__()
            raise
        return self

    def pid(self, name):
        return self.cluster.daemon(name)

    def kill(self, name):
        """Kills the daemon, and stops the machine's init process, which would restart it."""
        os.kill(self.cluster.machine(name)["pid"], signal.SIGSTOP)
        os.kill(self.cluster.daemon(name), signal.SIGKILL)

    def restart(self, name):
        os.kill(self.cluster.machine(name)["pid"], signal.SIGCONT)


class LeaseReads(Pontoon):
    name = "Pontoon with lease reads"
    environment = {**Pontoon.environment, "PONTOON_ETCD_LEASE_READS": "true"}


class Etcd(Nodes):
    name = "etcd"

    def __enter__(self):
        self.cluster = Cluster(self.options, self.count, form_cluster=False)
        self.cluster.__enter__()
        self.processes = {}
        self.data = self.options.scratch / "etcd"
        shutil.rmtree(self.data, ignore_errors=True)
        try:
            for name in self.cluster.names:
                self.forward_port(name)
                self.restart(name)
            for name in self.cluster.names:
                self.wait(name)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error):
        for process in self.processes.values():
            process.kill()
            process.wait()
        super().__exit__(*error)

    def restart(self, name):
        address = {machine: self.cluster.machine(machine)["address"] for machine in self.cluster.names}
        peers = ",".join(f"{machine}=http://{address[machine]}:2380" for machine in address)
        client, peer = f"http://{address[name]}:{PORT}", f"http://{address[name]}:2380"
        listen = f"http://127.0.0.1:{PORT}"
        args = ["--name", name, "--data-dir", self.data / name, "--logger", "zap", "--log-level", "error"]
        args += ["--listen-client-urls", listen, "--advertise-client-urls", client, "--listen-peer-urls", peer]
        args += ["--initial-advertise-peer-urls", peer, "--initial-cluster", peers]
        self.processes[name] = self.inside(name, "etcd", *args, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def pid(self, name):
        return self.processes[name].pid  # nsenter has executed etcd in its own process.

    def leader(self):
        command = ["etcdctl", "--endpoints", ",".join(self.endpoints), "endpoint", "status", "-w", "json"]
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            result = subprocess.run(command, capture_output=True, text=True, check=False, env={**os.environ, "ETCDCTL_API": "3"})
            for member in json.loads(result.stdout or "[]") or []:
                if member["Status"].get("leader") == member["Status"]["header"]["member_id"]:
                    return self.cluster.names[self.endpoints.index(member["Endpoint"])]
        raise TimeoutError("etcd has no leader")

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()


class Clients:
    """The two load generators: the peers' `etcd-bench`, and `etcd_load` for the loads that it lacks."""

    def __init__(self, options):
        self.options = options
        target = options.peers.target / "etcd-bench"
        build = ["cargo", "build", "--quiet", "--release", "--locked", "--target-dir", target]
        subprocess.run(build, check=True, cwd=options.peers.source / "etcd-bench")
        self.etcd_bench = next(target.glob("*/release/etcd-bench"))

    def run(self, op, nodes, clients, *args, seconds=None):
        """Runs a load, and returns the client's output."""
        is_ours = op in ("mixed", "lease")
        program = self.options.bin / "examples/etcd_load" if is_ours else self.etcd_bench
        seconds = seconds or self.options.seconds
        args = [op, LOOPBACK, clients, min(clients, CONNECTIONS), seconds, *args]
        command = nodes.command_inside(nodes.leader(), program, *args)
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    def measure(self, op, sides, clients, group, *args, describe=describe_rates):
        """For each of `sides`, the cell of a load with each number of clients."""
        run = lambda nodes, count: self.run(op, nodes, count, *args)
        return measure_in_turn(op, clients, group, [(nodes, functools.partial(run, nodes)) for nodes in sides], describe)


def measure_leader_failures(options, nodes, others):
    """Kills the leader repeatedly. Returns the cell of the longest time without an acknowledged put at another member."""
    gaps = []
    for _ in range(min(options.runs, LEADER_FAILURES_MAX)):
        leader = nodes.leader()
        survivor = next(name for name in nodes.cluster.names if name != leader)
        command = [options.bin / "examples/etcd_load", "gap", LOOPBACK, "1", "1", "8"]
        with nodes.inside(survivor, *command, stdout=subprocess.PIPE) as writer:
            if writer.stdout.readline().strip() != "ready":
                raise RuntimeError(f"{nodes.name}: {survivor} accepts no puts")
            time.sleep(1)
            nodes.kill(leader)
            fields = dict(FIELD.findall(writer.stdout.read()))
        nodes.restart(leader)
        if fields["over"] != "true":
            raise RuntimeError(f"{nodes.name}: no put succeeded for seconds after {leader} was killed")
        gaps.append(float(fields["gap_us"]) / 1e3)
        print(f"   {nodes.name}: leader killed, no put for {gaps[-1]:.0f} ms", flush=True)
        nodes.wait(leader)
    return summary(gaps, "ms", others, worst=True)


def measure_many_keys(options, generators, sides, others):
    """With `options.keys` keys, for each of `sides`: the cells of the memory before and after, and of the time until a killed server responds again."""
    before, memory, times = [], [], [[] for _ in sides]
    for nodes in sides:
        pid = nodes.pid(nodes.cluster.names[0])
        empty, _ = memory_mb(pid)
        generators.run("lin", nodes, 32, options.keys, BYTES, seconds=0.1)
        time.sleep(10)  # Let background work, such as snapshots, begin.
        rss, _ = memory_mb(pid)
        before.append((empty, f"{empty:.0f} MB", others))
        memory.append((rss, f"{rss:.0f} MB", others))
    for _ in range(options.repeats):
        for nodes, of_side in zip(sides, times):
            name = nodes.cluster.names[0]
            nodes.kill(name)
            began = time.monotonic()
            nodes.restart(name)
            nodes.wait(name)
            of_side.append((time.monotonic() - began) * 1e3)
    return before, memory, [summary(of_side, "ms", others) for of_side in times]


def measure_sides(kinds, options, generators, group):
    """For each row, the cells of all `kinds`."""
    cells = {}
    for count in (1, 3):
        with side_by_side(options, kinds, count) as sides:
            for op in OPS:
                cells[op, count] = generators.measure(op, sides, CLIENTS, group, KEYS, BYTES)
            cells["lease", count] = generators.measure("lease", sides, [LEASES], group)
            watch = generators.measure("watch", sides, [WATCHERS], group, EVENTS_PER_SECOND, describe=describe_latency)
            cells["watch", count] = watch
            if count == 3:
                with CpuOfOthers(group) as others:
                    cells["gap"] = [measure_leader_failures(options, nodes, others) for nodes in sides]
    with side_by_side(options, kinds, 1) as sides, CpuOfOthers(group) as others:
        cells["empty"], cells["memory"], cells["restart"] = measure_many_keys(options, generators, sides, others)
    return cells


def measure(options, rows, group):
    if not shutil.which(os.environ.get("PROTOC", "protoc")):
        print("   skipped: protoc, which builds the client, is not installed (Debian's package protobuf-compiler)")
        return
    generators = Clients(options)
    has_peer = options.peers.enabled and shutil.which("etcd") and shutil.which("etcdctl")
    if options.peers.enabled and not has_peer:
        print("   peer etcd: skipped; install the Debian packages etcd-server and etcd-client")
    cells = measure_sides([Pontoon, Etcd] if has_peer else [Pontoon], options, generators, group)
    with side_by_side(options, [LeaseReads, Pontoon], 3) as sides:
        by_lease, by_quorum = generators.measure("lin", sides, CLIENTS, group, KEYS, BYTES)

    def add(what, key, more_is_better=False):
        rows.add(what, cells[key][0], "etcd", *cells[key][1:], more_is_better=more_is_better)

    clients = f"{joined(CLIENTS)} clients"
    for count, nodes in ((1, "1 node"), (3, "3 nodes")):
        for op, name in OPS.items():
            add(f"{name}, {nodes}; {clients}", (op, count), more_is_better=True)
        add(f"lease keepalives, {nodes}; {LEASES} clients", ("lease", count), more_is_better=True)
        add(f"put → {WATCHERS:,} watchers, {nodes}: p99", ("watch", count))
    rows.add(f"linearizable reads by the leader's lease, 3 nodes; {clients}", by_lease, "by a quorum", by_quorum, True)
    add("leader killed → next put acknowledged, 3 nodes", "gap")
    add("a server without keys: RSS", "empty")
    add(f"{options.keys:,} keys of {BYTES} B: RSS", "memory")
    add(f"{options.keys:,} keys, SIGKILL → a read is answered", "restart")
