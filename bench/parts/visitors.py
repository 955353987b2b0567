"""Failover as a site's visitors see it: the requests that fail when a node loses power.

The site has a 500 MB image, and is deployed with the defaults on three managers and two workers. So
some nodes have the image and some don't. Each run has a new cluster, because a failover copies the
image. The visitors use a node that keeps its power.
"""

# The site is deployed with the default settings on a new cluster of 3 managers and 2 workers, so
# only some nodes have its 500 MB image. A node that runs a replica then loses power, while a client
# sends 20 requests per second to another node. A request fails if it gets an error or no response
# within 30 s. Downtime is the longest interval between successful responses.

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import http.client
import itertools
import json
import time
from argparse import Namespace
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import images
from cluster import PODS, TIMEOUT, Cluster, is_ready
from load import Cgroup, CpuOfOthers
from table import Table, summary

HOST = "site.test"
IMAGE, IMAGE_MB = "site:1", 500
REQUESTS_PER_SECOND = 20
# A visitor gives up after this time.
TIMEOUT_SECONDS = 30
# The site counts as recovered after this many successful requests in a row.
RECOVERED_AFTER = 5 * REQUESTS_PER_SECOND
# A node reports its images with its heartbeat, every 10 s.
REST_SECONDS = 15
COMPOSE = """name: site
services:
  web:
    image: {image}
    x-ports: ["{host}:{port}/http"]
    deploy: {{replicas: {replicas}}}
"""


@dataclass
class Visit:
    began: float
    ended: float
    has_succeeded: bool

    def is_prompt(self) -> bool:
        return self.has_succeeded and self.ended - self.began < 1


def visit(address: str) -> Visit:
    began, has_succeeded = time.monotonic(), False
    connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("GET", "/", headers={"Host": HOST})
        has_succeeded = connection.getresponse().read() == b"hello"
    return Visit(began, time.monotonic(), has_succeeded)


def visit_until_recovered(address: str) -> list[Visit]:
    """Sends requests at a fixed rate, whether or not the earlier ones have ended."""
    visits: list[Future[Visit]] = []
    began = time.monotonic()
    with ThreadPoolExecutor(TIMEOUT_SECONDS * REQUESTS_PER_SECOND) as pool:
        for number in range(TIMEOUT * REQUESTS_PER_SECOND):
            recent = visits[-RECOVERED_AFTER:]
            if sum(one.done() and one.result().is_prompt() for one in recent) == RECOVERED_AFTER:
                return [one.result() for one in visits]
            visits.append(pool.submit(visit, address))
            time.sleep(max(0, began + (number + 1) / REQUESTS_PER_SECOND - time.monotonic()))
    raise TimeoutError(f"the site has not recovered after {TIMEOUT} s")


def lose_a_node(options: Namespace, archive: Path, replicas: int) -> tuple[int, float]:
    """Returns the failed requests, and the longest time without a successful one in ms."""
    project = options.scratch / "site"
    project.mkdir(exist_ok=True)
    compose = COMPOSE.format(image=IMAGE, host=HOST, port=images.PORT, replicas=replicas)
    (project / "compose.yaml").write_text(compose)

    with Cluster(options, 3, workers=2) as cluster:
        first = cluster.names[0]
        cluster.on(first, "image", "load", str(archive))
        cluster.on(first, "deploy", str(project))
        time.sleep(REST_SECONDS)

        pods = [pod for pod in cluster.api(first, "GET", PODS)["items"] if is_ready(pod)]
        victim = pods[0]["spec"]["nodeName"]
        entry = cluster.machine(next(name for name in cluster.names if name != victim))["address"]
        if not visit(entry).has_succeeded:
            raise RuntimeError("the site doesn't respond before the failure")
        was_leader = json.loads(cluster.on(first, "status", "-o", "json"))["leader"] == victim

        began = time.monotonic()
        cluster.host("machine", "kill", victim)
        visits = visit_until_recovered(entry)

    successes = sorted([began, *(one.ended for one in visits if one.has_succeeded)])
    downtime = max(after - before for before, after in itertools.pairwise(successes)) * 1e3
    failed = sum(not one.has_succeeded for one in visits)
    lost = "the leader" if was_leader else victim
    print(f"   lost {lost}: {failed} of {len(visits)} failed, {downtime:.0f} ms", flush=True)
    return failed, downtime


def measure(options: Namespace, rows: Table, group: Cgroup) -> None:
    archive = options.scratch / "site.tar"
    images.write_archive(archive, {IMAGE: images.WEB_SERVER}, IMAGE_MB)
    for replicas, title in ((1, "1 replica"), (2, "2 replicas")):
        with CpuOfOthers(group) as others:
            runs = [lose_a_node(options, archive, replicas) for _ in range(options.runs)]
        failed, downtimes = zip(*runs, strict=True)
        what = f"a site with {title} and a {IMAGE_MB} MB image loses a node"
        rows.add(f"{what}: downtime", summary(downtimes, "ms", others, worst=True))
        rows.add(
            f"{what}: failed requests, at {REQUESTS_PER_SECOND} a second",
            summary(failed, "requests", others, worst=True),
        )
    archive.unlink()
