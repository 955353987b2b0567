"""The time until a new Service works on another node, and its CPU cost for the daemons, in a cluster with many Services."""

# The cluster has one manager and one worker. A new Service counts as ready when its name resolves
# on the worker and its address accepts connections. The client alternates between connecting to the
# Service and directly to the pod. Swarm's virtual IPs aren't available on this kernel.

import concurrent.futures
import json
import os
import pathlib
import subprocess
import time

from cluster import Cluster
from load import CpuOfOthers
from memory import cpu_seconds
from parked import wait_until_idle
from table import combined, joined, summary

COUNTS = (100, 5000)
TIMES = 20
STARTS = 5
SERVICES = "/api/v1/namespaces/default/services"
# Runs in the worker's network namespace, with this computer's python. Creates Services, and measures the time until each resolves
# at the pods' name server and accepts connections, and until it resolves at Consul's DNS.
CLIENT = """
import json, socket, struct, sys, time
from cluster import UnixConnection
from services import SERVICES, service
run_dir, name_server, first, times = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
dns = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
dns.settimeout(5)
def resolves(server, name):
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    dns.sendto(struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + labels + b"\\0\\0\\1\\0\\1", server)
    response = dns.recv(4096)
    return struct.unpack(">H", response[6:8])[0] > 0
def accepts(target):
    try:
        socket.create_connection(target, 5).close()
        return True
    except OSError:
        return False
def time_until(condition):
    while not condition():
        if time.monotonic() - start > 60:
            raise TimeoutError("a new Service does not work after 60 s")
        time.sleep(0.0005)
    return (time.monotonic() - start) * 1e3
measured = []
for number in range(first, first + times):
    start = time.monotonic()
    api = UnixConnection(run_dir + "/pontoon.sock", 60)
    body = json.dumps(service(f"s{number}"))
    api.request("POST", SERVICES, body, {"content-type": "application/json"})
    ip = json.load(api.getresponse())["spec"]["clusterIP"]
    resolved = time_until(lambda: resolves((name_server, 53), f"s{number}.default.svc.cluster.local"))
    accepted = time_until(lambda: accepts((ip, 80)))
    in_consul = time_until(lambda: resolves(("127.0.0.1", 8600), f"s{number}.service.consul"))
    measured.append((max(resolved, accepted), in_consul))
    time.sleep(0.5)
print(json.dumps(measured))
"""


def service(name):
    """A Service for the pod `web`."""
    return {"metadata": {"name": name}, "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]}}


def fill(cluster, first, count):
    """Creates the Services with the numbers `first` to `count` - 1."""
    create = lambda number: cluster.api(cluster.names[0], "POST", SERVICES, body=service(f"s{number}"))
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(create, range(first, count)))


def pod_start_time(cluster):
    """The time from the command that creates a Deployment until its pod is ready, in ms. The pod has environment variables for
    each Service."""
    began = time.monotonic()
    cluster.deploy("starter", 1, image="pontoon.local/hello", args=None)
    cluster.wait_ready("starter", 1)
    took = (time.monotonic() - began) * 1e3
    cluster.delete("starter")
    return took


def measure_services(cluster, count, name_server, others):
    """Measures new Services beside `count` others. Returns the cells of the time until they work on another node, that until they
    resolve in Consul's DNS there, the CPU time of both daemons for each, and the start time of a pod."""
    manager, worker = cluster.names
    pids = [cluster.daemon(name) for name in cluster.names]
    for pid in pids:
        wait_until_idle(pid)
    cpu_before = sum(map(cpu_seconds, pids))
    command = ["nsenter", "-t", str(cluster.daemon(worker)), "-n", "python3", "-c", CLIENT]
    command += [str(cluster.run_dir(manager)), name_server, str(count), str(TIMES)]
    environment = {**os.environ, "PYTHONPATH": str(pathlib.Path(__file__).parent)}
    out = subprocess.run(command, capture_output=True, text=True, check=True, env=environment).stdout
    for pid in pids:
        wait_until_idle(pid)
    cpu = (sum(map(cpu_seconds, pids)) - cpu_before) / TIMES * 1e3
    times = [summary(column, "ms", others) for column in zip(*json.loads(out))]
    starts = [pod_start_time(cluster) for _ in range(STARTS)]
    return *times, (cpu, f"{cpu:.0f} ms", others), summary(starts, "ms", others)


def measure(options, rows, group):
    with Cluster(options, 1, workers=1) as cluster:
        manager, worker = cluster.names
        cluster.deploy("web", 1, image="pontoon.local/hello", args=None)
        cluster.wait_ready("web", 1)
        pod_range = cluster.api(manager, "GET", f"/api/v1/nodes/{worker}")["spec"]["podCIDR"]
        name_server = pod_range.split("/")[0].rsplit(".", 1)[0] + ".1"
        existing, cells = 0, []
        with CpuOfOthers(group) as others:
            for count in COUNTS:
                fill(cluster, existing, count)
                cells.append(measure_services(cluster, count, name_server, others))
                existing = count + TIMES
    working, in_consul, cpu, starts = zip(*cells)
    rows.add(f"a new Service works on another node, beside {joined(COUNTS)} others", combined(working, f"ms (n={TIMES})"))
    rows.add(f"a new Service resolves in Consul's DNS there, beside {joined(COUNTS)} others", combined(in_consul, f"ms (n={TIMES})"))
    rows.add(f"a new Service beside {joined(COUNTS)} others: CPU time of manager and worker", combined(cpu, "ms"))
    rows.add(f"a pod's start beside {joined(COUNTS)} Services", combined(starts, f"ms (n={STARTS})"))
