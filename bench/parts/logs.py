"""A search through the old logs of three nodes beside grep, and the time from a crash until a
webhook has its message."""

# The log files are in the page cache, and one line in 10,000 matches the search. The three grep
# processes run in parallel, and don't have to merge their output or send it over TLS. Alert latency
# includes a deliberate 5 s delay that filters out brief failures.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import datetime
import json
import os
import queue
import random
import shlex
import subprocess
import threading
import time
from argparse import Namespace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any, NamedTuple

from cluster import DEPLOYMENTS, IMAGE, TIMEOUT, Cluster
from load import Cgroup, CpuOfOthers
from table import Table, summary

APP, WANTED = "web", "connection refused"
# As the shim rotates a log.
FILE_BYTES = 10 << 20
LINES_PER_SECOND, SECONDS_PER_MATCH = 100, 100


class Search(NamedTuple):
    seconds: float
    seconds_to_first: float
    lines: int


def write_logs(archive: Path, pod: str, size: int) -> None:
    """Writes an access log that ends now, as crates/node/logs/src/archive.rs keeps it."""
    generator = random.Random(pod)
    requests = [
        f".{number:02}0000000Z stdout F 10.0.{generator.randrange(256)}.{generator.randrange(256)} "
        f'"GET /items/{generator.randbytes(8).hex()} HTTP/1.1" 200 {generator.randrange(9999)}\n'
        for number in range(LINES_PER_SECOND)
    ]

    def entries(second: int) -> str:
        ends = ["", *requests]
        if second % SECONDS_PER_MATCH == 0:
            ends.append(f".999000000Z stderr F upstream: {WANTED}\n")
        return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second)).join(ends)

    directory, now = archive / "default" / APP / pod, int(time.time())
    directory.mkdir(parents=True)
    seconds, per_file = (total // len(entries(1)) for total in (size, FILE_BYTES))
    for first in range(now - seconds, now, per_file):
        path, end = directory / f"{first * 10**9}.main", min(first + per_file, now)
        path.write_text("".join(map(entries, range(first, end))))
        os.utime(path, (end, end))


def search(command: list[str]) -> Search:
    started = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout
        output = process.stdout.readline()
        to_first = time.monotonic() - started
        output += process.stdout.read()
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return Search(time.monotonic() - started, to_first, output.count(b"\n"))


def fill_archives(cluster: Cluster, options: Namespace) -> list[Path]:
    archives = [cluster.run_dir(name).parent / "data/log-archive" for name in cluster.names]
    # A node keeps no more than its budget, and than a tenth of its disk.
    cluster.on(cluster.names[0], "settings", "set", f"log-budget={options.log_mb}Mi")
    for name, archive in zip(cluster.names, archives, strict=True):
        write_logs(archive, f"{APP}-{name}", options.log_mb * 10**6 // len(archives))
    subprocess.run(["sync", "--file-system", options.scratch], check=True)
    return archives


def searches(cluster: Cluster, archives: list[Path], flags: list[str]) -> list[list[str]]:
    """The commands of Pontoon and of its peer."""
    ours = [cluster.program, "--run-dir", str(cluster.run_dir(cluster.names[0]))]
    ours += ["logs", APP, "--since", "14d", "--grep", WANTED, *flags]
    # In this locale grep is fastest, and ignores only the case of ASCII letters, as Pontoon does.
    grep = ["env", "LC_ALL=C", "grep", "-rhF", "--line-buffered", *flags, WANTED]
    greps = [shlex.join([*grep, str(it)]) for it in archives]
    return [ours, ["sh", "-c", " & ".join([*greps, "wait"])]]


def seconds_to_messages(cluster: Cluster, count: int) -> list[float]:
    """For apps that log a line and exit: the time from their first line to their message."""
    messages: queue.Queue[tuple[float, dict[str, Any]]] = queue.Queue()

    class Webhook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            messages.put((time.time(), json.loads(body)))
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            """Keeps requests out of the results."""

    def measure_one(app: str) -> float:
        command = ["sh", "-c", "echo crash; exit 3"]
        pod = {"containers": [{"name": "main", "image": IMAGE, "command": command}]}
        template = {"metadata": {"labels": {"app": app}}, "spec": pod}
        spec = {"selector": {"matchLabels": {"app": app}}, "template": template}
        cluster.api(manager, "POST", DEPLOYMENTS, body={"metadata": {"name": app}, "spec": spec})

        while True:
            arrived, message = messages.get(timeout=TIMEOUT)
            if any(problem["name"] == app for problem in message["problems"]):
                break
        lines = cluster.on(manager, "logs", app, "--since", "1h", "--output", "json")
        crashed = datetime.datetime.fromisoformat(json.loads(lines.splitlines()[0])["time"])
        return arrived - crashed.timestamp()

    manager = cluster.names[0]
    # The host has the first address in the machines' network.
    host = cluster.machine(manager)["address"].rpartition(".")[0] + ".1"
    with HTTPServer((host, 0), Webhook) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cluster.on(manager, "notify", "add", "webhook", f"http://{host}:{server.server_port}/")
        seconds = [measure_one(f"crash-{number}") for number in range(count)]
        server.shutdown()
    return seconds


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    def compare(what: str, commands: list[list[str]]) -> None:
        commands = commands[:1] if options.no_peers else commands
        with CpuOfOthers(group) as others:
            # The first round fills the page cache.
            rounds = [[search(it) for it in commands] for _ in range(options.repeats + 1)][1:]
        counts = {found.lines for each in rounds for found in each}
        if len(counts) != 1 or 0 in counts:
            raise RuntimeError(f"the searches have found {sorted(counts)} lines")

        for field, name in enumerate([what, f"{what}, first line"]):
            times = [[1000 * each[at][field] for each in rounds] for at in range(len(commands))]
            ours, *peer = (summary(it, "ms", others) for it in times)
            rows.add(name, ours, "grep -F for each node", peer[0] if peer else None)

    with Cluster(options, managers=3) as cluster:
        cluster.load_image()
        archives = fill_archives(cluster, options)
        what = f"search {options.log_mb:,} MB of logs on 3 nodes"
        compare(what, searches(cluster, archives, []))
        # The page always searches in this way.
        compare(f"{what}, any case", searches(cluster, archives, ["-i"]))

        with CpuOfOthers(group) as others:
            seconds = seconds_to_messages(cluster, options.repeats)
        rows.add("from a crash to the webhook's message", summary(seconds, "s", others))
