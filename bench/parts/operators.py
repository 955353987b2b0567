"""What operators ask of the Kubernetes API, against kube-apiserver with etcd: writes of custom
objects with CEL rules, many watchers, and many large definitions. The sides are those of `api`."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import argparse
import contextlib
import http.client
import json
import os
import pathlib
import ssl
import time
from collections.abc import Iterator
from typing import Any

import api
from load import Cgroup, CpuOfOthers
from memory import memory_mb
from table import Table, joined, summary

OPS = {"create-custom": "create", "update-custom": "update"}
WATCHERS = 10_000
CHANGES = 10
DEFINITIONS = 200
DEFINITIONS_PATH = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
# Go collects garbage at least every two minutes.
IDLE_SECONDS = 150


@contextlib.contextmanager
def sides(options: argparse.Namespace) -> Iterator[list[api.ApiServer]]:
    """New servers: Pontoon, and the peer if it is installed."""
    with api.Pontoon(options) as ours, api.peer(options) as theirs:
        yield [ours, theirs] if theirs else [ours]


def measure_writes(servers: list[api.ApiServer], rows: Table, group: Cgroup) -> None:
    for server in servers:
        server.client("define")
    for op, verb in OPS.items():
        loads = [server.load(op) for server in servers]
        ours, *of_peer = api.measure_loads(op, group, *loads)
        theirs = of_peer[0] if of_peer else (None, None)
        what = f"{verb} a custom object with 6 CEL rules; {joined(api.CLIENTS)} clients"
        rows.add(what, ours[0], "kube-apiserver", theirs[0], True)
        what += ": the servers' CPU time for each"
        rows.add(what, ours[1], "kube-apiserver + etcd", theirs[1])


def measure_watchers(servers: list[api.ApiServer], rows: Table, group: Cgroup) -> None:
    with CpuOfOthers(group) as others:
        outputs = [server.client("watchers", WATCHERS, CHANGES) for server in servers]
    cells = [summary([float(ms) for ms in output.split()], "ms", others) for output in outputs]
    rows.add(f"a change reaches {WATCHERS:,} watchers", cells[0], "kube-apiserver", *cells[1:])


def read_definitions(directory: pathlib.Path) -> list[Any]:
    """The definitions in a directory, repeated in further groups until there are enough."""
    texts = [path.read_text() for path in sorted(directory.glob("*.json"))]
    definitions = []
    for index in range(DEFINITIONS):
        spec = json.loads(texts[index % len(texts)])["spec"]
        spec["group"] = f"copy{index}.example.com"
        # The webhook does not run.
        spec.pop("conversion", None)
        metadata = {"name": f"{spec['names']['plural']}.{spec['group']}"}
        head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
        definitions.append({**head, "metadata": metadata, "spec": spec})
    return definitions


def install(server: api.ApiServer, definitions: list[Any]) -> None:
    """Creates the definitions, and lists the objects of each, as a garbage collector does."""
    files = server.files / "admin"
    context = ssl.create_default_context(cafile=files / "ca.pem")
    context.load_cert_chain(files / "cert.pem", files / "key.pem")
    connection = http.client.HTTPSConnection(server.endpoints[0], timeout=120, context=context)

    def send(method: str, path: str, body: str | None = None) -> bool:
        connection.request(method, path, body, {"content-type": "application/json"})
        response = connection.getresponse()
        text = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{server.name}: {method} {path}: {text[:400]!r}")
        return True

    cluster: Any = server.cluster
    with contextlib.closing(connection):
        for definition in definitions:
            send("POST", DEFINITIONS_PATH, json.dumps(definition, separators=(",", ":")))
        for spec in (definition["spec"] for definition in definitions):
            version = next(one["name"] for one in spec["versions"] if one["served"])
            path = f"/apis/{spec['group']}/{version}/{spec['names']['plural']}"
            cluster.wait_until(lambda path=path: send("GET", path), f"{path} is served")


def measure_memory(options: argparse.Namespace, rows: Table, group: Cgroup) -> None:
    directory = os.environ.get("PONTOON_DEFINITIONS")
    if not directory:
        print("   memory: skipped; it needs $PONTOON_DEFINITIONS, a directory of CRDs in JSON")
        return
    definitions = read_definitions(pathlib.Path(directory))
    size = len(json.dumps(definitions, separators=(",", ":"))) / 2**20
    with sides(options) as servers, CpuOfOthers(group) as others:
        for server in servers:
            install(server, definitions)
        time.sleep(IDLE_SECONDS)
        sizes = [memory_mb(server.server_pid())[0] for server in servers]
    cells = [(rss, f"{rss:,.0f} MB", others) for rss in sizes]
    what = f"idle with {DEFINITIONS} definitions of {size:.0f} MB together: RSS"
    rows.add(what, cells[0], "kube-apiserver without etcd", *cells[1:])


def measure(options: argparse.Namespace, rows: Table, group: Cgroup) -> None:
    with sides(options) as servers:
        measure_watchers(servers, rows, group)
        measure_writes(servers, rows, group)
    measure_memory(options, rows, group)
