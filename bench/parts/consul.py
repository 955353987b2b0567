"""Consul's API for keys: three Pontoon managers against three servers of Consul 1.8.7, with the same client.

The servers of both sides run in the same network: one network namespace per node, connected by a bridge. Between nodes
Pontoon uses TLS, Consul does not. Both acknowledge a write when it is on the disks of two servers.
"""

# The keys and procedure are the same as for etcd. Every write uses a new value, because both sides
# skip writes that change nothing. Pontoon uses TLS between servers, while Consul doesn't. Each
# blocking query has a separate connection, and the result includes the time for a single client to
# read all responses. CPU time for an unrelated change is averaged over 100 changes.

import contextlib
import functools
import http.client
import json
import resource
import shutil
import subprocess
import time

from cluster import Cluster
from etcd import FIELD, Nodes, describe_rates, measure_in_turn, side_by_side
from load import CpuOfOthers
from memory import memory_mb
from table import joined, summary

CLIENTS = (1, 64, 256)
OPS = {"put": "puts", "get": "gets", "txn": "transactions (a put and a get)"}
KEYS = 10_000
BYTES = 256
BLOCKING_QUERIES = 10_000
SERVERS = 3
TIMEOUT = 60


class Servers(Nodes):
    """A cluster that serves Consul's API."""

    port = 8500

    def start_client(self, *args, **options):
        """Starts the load generator `consul_load`."""
        command = [self.options.bin / "examples/consul_load", *args]
        return subprocess.Popen([str(arg) for arg in command], stdout=subprocess.PIPE, text=True, **options)

    def run_load(self, op, count, at_followers=False):
        """The output of `count` clients."""
        endpoints = self.leader_first()[1:] if at_followers else self.leader_first()
        with self.start_client(op, ",".join(endpoints), count, self.options.seconds, KEYS, BYTES) as client:
            output = client.stdout.read()
        if client.returncode:
            raise RuntimeError(f"{self.name}: the client failed in the load {op}")
        return output

    def wait(self, name):
        """Waits until a server accepts writes."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            with self.start_client("put", self.endpoint(name), 1, 0.05, stderr=subprocess.DEVNULL) as client:
                if not client.wait() and " errs=0 " in client.stdout.read():
                    return
            if time.monotonic() > deadline:
                raise TimeoutError(f"{self.name}: {name} accepts no writes")
            time.sleep(0.2)


class Pontoon(Servers):
    name = "Pontoon"

    def __enter__(self):
        self.cluster = Cluster(self.options, self.count, environment={"PONTOON_CLIENT_ADDR": "0.0.0.0"})
        self.cluster.__enter__()
        try:
            self.cluster.on(self.cluster.names[0], "acl", "enable", "--default-policy", "allow")
            for name in self.cluster.names:
                self.wait(name)
        except BaseException:
            self.__exit__()
            raise
        return self

    def pid(self, name):
        return self.cluster.daemon(name)


class Consul(Servers):
    name = "Consul"

    def __init__(self, options, count, program):
        super().__init__(options, count)
        self.program, self.processes = program, {}
        self.data = options.scratch / "consul-servers"

    def __enter__(self):
        self.cluster = Cluster(self.options, self.count, form_cluster=False)
        self.cluster.__enter__()
        shutil.rmtree(self.data, ignore_errors=True)
        try:
            for name in self.cluster.names:
                self.start(name)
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

    def start(self, name):
        addresses = [self.cluster.machine(machine)["address"] for machine in self.cluster.names]
        directory = self.data / name
        directory.mkdir(parents=True)
        (directory / "settings.json").write_text(json.dumps({
            "server": True, "bootstrap_expect": self.count, "node_name": name, "retry_join": addresses,
            "bind_addr": self.cluster.machine(name)["address"], "client_addr": "0.0.0.0", "data_dir": str(directory),
            "disable_update_check": True, "log_level": "err",
            # Raft timeouts for production, and one connection per client, all from the same address.
            "performance": {"raft_multiplier": 1}, "limits": {"http_max_conns_per_client": BLOCKING_QUERIES},
        }))
        command = [self.program, "agent", f"-config-file={directory}/settings.json"]
        self.processes[name] = self.inside(name, *command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def pid(self, name):
        return self.processes[name].pid  # nsenter has executed consul in its own process.

    def leader(self):
        names = {self.cluster.machine(name)["address"]: name for name in self.cluster.names}
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            with contextlib.closing(http.client.HTTPConnection(self.endpoints[0], timeout=TIMEOUT)) as connection:
                connection.request("GET", "/v1/status/leader")
                address = json.load(connection.getresponse()).partition(":")[0]
            if address:
                return names[address]
            time.sleep(0.2)
        raise TimeoutError("Consul has no leader")


def answer_blocking_queries(servers):
    """Blocking queries of one key, distributed over the servers. Returns the time from a write to the last response, and the
    memory that the queries add to all servers."""
    total_memory = lambda: sum(memory_mb(servers.pid(name))[0] for name in servers.cluster.names)
    memory_before = total_memory()
    with servers.start_client("parked", ",".join(servers.endpoints), BLOCKING_QUERIES, TIMEOUT, stdin=subprocess.PIPE) as client:
        if client.stdout.readline().strip() != "ready":
            raise RuntimeError(f"{servers.name}: {BLOCKING_QUERIES} queries could not be sent")
        time.sleep(3)  # The last queries have not arrived yet.
        added_memory = total_memory() - memory_before
        fields = dict(FIELD.findall(client.communicate("\n")[0]))
    if fields.get("errs") != "0":
        raise RuntimeError(f"{servers.name}: blocking queries failed: {fields}")
    return float(fields["all_us"]) / 1e3, added_memory


def measure(options, rows, group):
    # Each blocking query has an open file in the client and in the server.
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    program = options.peers.consul()
    kinds = [Pontoon, functools.partial(Consul, program=program)] if program else [Pontoon]
    with side_by_side(options, kinds, SERVERS) as sides:
        for op, name in OPS.items():
            loads = [(servers, functools.partial(servers.run_load, op)) for servers in sides]
            ours, *theirs = measure_in_turn(op, CLIENTS, group, loads, describe_rates)
            rows.add(f"{name}, {SERVERS} servers; {joined(CLIENTS)} clients", ours, "Consul", *theirs, more_is_better=True)
        loads = [(servers, functools.partial(servers.run_load, "get", at_followers=True)) for servers in sides]
        ours, *theirs = measure_in_turn("get at a follower", [1], group, loads, describe_rates)
        rows.add(f"gets at a follower, {SERVERS} servers; 1 client", ours, "Consul", *theirs, more_is_better=True)
        with CpuOfOthers(group) as others:
            rounds = [[answer_blocking_queries(servers) for servers in sides] for _ in range(options.repeats)]
    times = [summary([took for took, _ in of_side], "ms", others) for of_side in zip(*rounds)]
    # Later rounds reuse the memory of the first.
    memory = [(added, f"{added:.0f} MB", others) for _, added in rounds[0]]
    queries = f"{BLOCKING_QUERIES:,} blocking queries of one key, {SERVERS} servers"
    rows.add(f"{queries}: put → all answered", times[0], "Consul", *times[1:])
    rows.add(f"{queries}: added memory", memory[0], "Consul", *memory[1:])
