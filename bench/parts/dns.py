"""Throughput and latency of Consul's DNS, against Consul 1.8.7: dnsperf queries both on loopback, in turn.

Both have the same services in their catalogs. Pontoon runs as the example `consul_serve`: Consul's API and DNS with a store
of one member. Consul runs as a single server.
"""

# A single-threaded `dnsperf` queries 50 services over UDP on loopback, alternating between Pontoon
# and the peer.

import json
import re
import shutil
import subprocess
import time
import urllib.request

from load import CpuOfOthers
from table import summary

SERVICES = 50
INSTANCES = 3
REPEATS = 5
SECONDS = "3"
TIMEOUT = 60
PONTOON_PORTS = {"http": 28500, "dns": 28600}
CONSUL_PORTS = {"http": 29500, "dns": 29600, "serf_lan": 29301, "serf_wan": 29302, "server": 29300}
DNSPERF_FIELDS = {name: re.compile(rf"{label}:\s+([\d.]+)") for name, label in
           {"rate": "Queries per second", "latency": "Average Latency \\(s\\)", "lost": "Queries lost"}.items()}
ONE_AT_A_TIME = "A, one query at a time: latency"
# The record type, and the options of dnsperf.
LOADS = {
    f"A with {INSTANCES} instances": ("A", "-c", "8", "-q", "100"),
    "SRV with addresses, EDNS": ("SRV", "-c", "8", "-q", "100", "-e"),
    ONE_AT_A_TIME: ("A", "-c", "1", "-q", "1"),
}


def put(port, path, body):
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", json.dumps(body).encode(), method="PUT")
    return urllib.request.urlopen(request, timeout=5).read()


def wait_until_writable(port):
    """Waits until a server accepts writes to its catalog."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return put(port, "/v1/catalog/register", {"Node": "ready", "Address": "10.0.0.1"})
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def register(port):
    """Registers the services."""
    wait_until_writable(port)
    for service in range(SERVICES):
        for instance in range(INSTANCES):
            put(port, "/v1/catalog/register", {
                "Node": f"node{instance}", "Address": f"10.0.1.{instance + 1}",
                "Service": {"ID": f"svc{service}", "Service": f"svc{service}", "Port": 8000 + service},
                "Check": {"CheckID": f"svc{service}", "Name": "up", "Status": "passing", "ServiceID": f"svc{service}"},
            })


def run_dnsperf(options, port, kind, args):
    """Runs dnsperf once, and returns its results: rate, latency, lost."""
    queries = options.scratch / f"queries-{kind}"
    queries.write_text("".join(f"svc{service}.service.consul {kind}\n" for service in range(SERVICES)))
    command = ["dnsperf", "-s", "127.0.0.1", "-p", str(port), "-d", queries, "-T", "1", "-l", SECONDS, *args]
    out = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    codes = re.search(r"Response codes:\s+(.*)", out)
    if not codes or not codes[1].startswith("NOERROR") or "," in codes[1]:
        raise RuntimeError(f"some queries failed: {codes and codes[1]}")
    return {name: float(pattern.search(out)[1]) for name, pattern in DNSPERF_FIELDS.items()}


def start_consul(options):
    """Starts Consul 1.8.7, if it is available."""
    program = options.peers.consul()
    if not program:
        return None
    config = options.scratch / "consul.json"
    config.write_text(json.dumps({
        "server": True, "bootstrap_expect": 1, "bind_addr": "127.0.0.1", "data_dir": str(options.scratch / "consul"),
        "ports": CONSUL_PORTS, "disable_update_check": True, "log_level": "err",
        "limits": {"http_max_conns_per_client": 12_000},
    }))
    return subprocess.Popen([program, "agent", f"-config-file={config}"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def measure(options, rows, group):
    if not shutil.which("dnsperf"):
        print("   skipped: dnsperf is not installed (Debian's package dnsperf)")
        return
    addresses = [f"127.0.0.1:{PONTOON_PORTS[name]}" for name in ("http", "dns")]
    command = [options.bin / "examples/consul_serve", addresses[0], options.scratch / "dns-store", addresses[1]]
    ours = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    processes = {"Pontoon": ours, "consul": start_consul(options)}
    ports = {"Pontoon": PONTOON_PORTS, "consul": CONSUL_PORTS}
    sides = [name for name, process in processes.items() if process]
    try:
        for name in sides:
            register(ports[name]["http"])
        time.sleep(1)  # Consul's DNS has new services after a moment.
        for label, (kind, *args) in LOADS.items():
            compare(label, options, rows, group, {name: (ports[name]["dns"], kind, args) for name in sides})
    finally:
        for process in filter(None, processes.values()):
            process.kill()
            process.wait()


def compare(label, options, rows, group, sides):
    """Runs a load on both sides in turn, and adds its row."""
    runs = {name: [] for name in sides}
    with CpuOfOthers(group) as others:
        for _ in range(REPEATS):
            for name, side in sides.items():
                runs[name].append(run_dnsperf(options, *side))
    is_latency = label == ONE_AT_A_TIME  # dnsperf rests between such queries, so their rate says little.
    cells = {}
    for name, results in runs.items():
        values = [run["latency"] * 1e6 if is_latency else run["rate"] for run in results]
        lost = sum(run["lost"] for run in results)
        cells[name] = summary(values, ("µs" if is_latency else "/s") + (f", {lost:.0f} lost" if lost else ""), others)
    rows.add(f"DNS, {label}", cells["Pontoon"], "Consul", cells.get("consul"), more_is_better=not is_latency)
