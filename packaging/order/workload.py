"""What a cluster does while its functions are recorded: it forms, rests, restarts, and runs a site.

A function that does not run here still works, but brings its neighbours into memory. `link.py`
runs this script under the tracer, and `train.py` runs it with an instrumented program. Both use
namespaces of their own.
"""

import http.client
import json
import shutil
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

# In the order of their functions. A busy daemon's are those that it did not run while idle.
ROLES = ("idle worker", "idle manager", "busy worker", "shim", "proxy", "busy manager", "other")
# Files in the scratch directory: the program without and with breakpoints, and a marker.
PLAIN, TRACED, BUSY = "plain", "pontoon", "busy"
MANAGERS, WORKER = ("manager1", "manager2", "manager3"), "worker"
MACHINES = (*MANAGERS, WORKER)
HOST = "site.test"
# Long enough for what daemons do once a minute, and for their reports and samples.
LONG_REST_SECONDS, SHORT_REST_SECONDS = 70, 20
TIMEOUT_SECONDS = 300
# Enough for a profile to show the proxy and the access log as hot code.
VISITS = 500
COMPOSE = f"""name: site
services:
  web:
    image: web:1
    command: [sh, -c, "trap exit TERM; httpd -f -v -p 8080 -h /www & wait"]
    x-ports: ["{HOST}:8080/http", "secure.{HOST}:8080/https"]
    ports: ["8080:8080"]
    healthcheck: {{test: [CMD, "true"], interval: 3s}}
    secrets: [page]
    deploy: {{mode: global, resources: {{limits: {{memory: 256M}}}}}}
  database:
    image: database:1
    command: [sh, -c, "trap exit TERM; sleep 3600 & wait"]
    volumes: ["data:/data"]
    deploy: {{placement: {{constraints: [node.role==worker]}}}}
volumes: {{data: {{}}}}
secrets: {{page: {{file: compose.yaml}}}}
"""


def role_of(arguments: list[str], scratch: Path) -> str:
    if arguments[0] in ("pontoon-shim", "pontoon-proxy"):
        return arguments[0].removeprefix("pontoon-")
    if arguments[1:2] != ["daemon"]:
        return "other"
    phase = "busy" if (scratch / BUSY).exists() else "idle"
    return f"{phase} {'worker' if WORKER in arguments else 'manager'}"


def run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if result.returncode:
        raise OSError(f"{' '.join(map(str, command))}: {result.stdout}{result.stderr}")
    return result.stdout


def wait_until(description: str, condition: Callable[[], object]) -> None:
    deadline, reason = time.monotonic() + TIMEOUT_SECONDS, "it is not so"
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, http.client.HTTPException) as error:
            reason = str(error)
        time.sleep(1)
    raise TimeoutError(f"waited {TIMEOUT_SECONDS} s until {description}: {reason}")


class Cluster:
    def __init__(self, scratch: Path) -> None:
        self.scratch, self.data = scratch, scratch / "data"

    def machine(self, *arguments: str) -> str:
        """Machines run the program that has started them."""
        return run(self.scratch / TRACED, "--data-dir", self.data, "machine", *arguments)

    def on(self, name: str, *arguments: str | Path) -> str:
        run_dir = self.data / "machines" / name / "run"
        return run(self.scratch / PLAIN, "--run-dir", run_dir, *arguments)

    def ask(self, *arguments: str) -> dict[str, Any]:
        return dict(json.loads(self.on(MANAGERS[0], *arguments, "--output", "json")))

    def create(self, path: str, name: str, spec: dict[str, Any]) -> None:
        """Creates an object through the Kubernetes API on the first manager's socket."""
        with socket.socket(socket.AF_UNIX) as stream:
            stream.settimeout(TIMEOUT_SECONDS)
            stream.connect(str(self.data / "machines" / MANAGERS[0] / "run/pontoon.sock"))
            connection = http.client.HTTPConnection("localhost")
            connection.sock = stream
            body = json.dumps({"metadata": {"name": name}, "spec": spec})
            connection.request("POST", path, body, {"Content-Type": "application/json"})
            response = connection.getresponse()
            if response.status != http.HTTPStatus.CREATED:
                raise OSError(f"POST {path}: {response.status} {response.read().decode()}")

    def wait_for_nodes(self) -> None:
        def are_ready() -> bool:
            states = [node["status"] for node in self.ask("node", "ls")["nodes"]]
            return states == ["Ready"] * len(MACHINES) and bool(self.ask("status")["leader"])

        wait_until("all nodes are ready", are_ready)


def form(cluster: Cluster) -> None:
    cluster.machine("create", "--default-registry", "127.0.0.1:9", *MACHINES)
    cluster.on(MANAGERS[0], "init")
    for name in (WORKER, *MANAGERS[1:]):
        token = cluster.ask("join-token", "worker" if name == WORKER else "manager")
        cluster.on(name, "join", "--token", token["token"], token["address"])
    cluster.wait_for_nodes()

    for name in MACHINES:
        cluster.on(name, "status")


def restart(cluster: Cluster) -> None:
    """A daemon that starts from its disk runs other code than one that joins."""
    for name in (cluster.ask("status")["leader"], WORKER):
        cluster.machine("stop", name)
        cluster.machine("start", name)
        cluster.wait_for_nodes()


def import_image(cluster: Cluster, machine: str, name: str) -> None:
    root = cluster.scratch / name
    for directory in ("bin", "www"):
        (root / directory).mkdir(parents=True)
    shutil.copy(shutil.which("busybox") or "busybox", root / "bin")
    for applet in ("httpd", "sh", "sleep", "true", "wget"):
        (root / "bin" / applet).symlink_to("busybox")
    (root / "www/index.html").write_text(f"Hello from {name}\n" * 1000)

    archive = shutil.make_archive(str(root), "gztar", root)
    cluster.on(machine, "image", "import", archive, f"{name}:1")


def site_answers(address: str) -> bool:
    # The certificate is the cluster's own.
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    connections = {
        HOST: http.client.HTTPConnection(address, timeout=30),
        f"secure.{HOST}": http.client.HTTPSConnection(address, timeout=30, context=tls),
    }
    for host, connection in connections.items():
        connection.request("GET", "/", headers={"Host": host})
        if not connection.getresponse().read().startswith(b"Hello"):
            return False
    return True


def run_pods(cluster: Cluster) -> None:
    """Unlike a stack's tasks, these pods have what Kubernetes adds, such as a token."""
    labels = {"app": "pods"}
    container = {
        "name": "pods",
        "image": "web:1",
        "args": ["sh", "-c", "trap exit TERM; sleep 3600 & wait"],
        "env": [{"name": "POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1},
    }
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    deployment = {"replicas": 8, "selector": {"matchLabels": labels}, "template": template}
    cluster.create("/apis/apps/v1/namespaces/default/deployments", "pods", deployment)
    service = {"selector": labels, "ports": [{"port": 81, "targetPort": 8080}]}
    cluster.create("/api/v1/namespaces/default/services", "pods", service)


def run_site(cluster: Cluster) -> None:
    site, manager = cluster.scratch / "site", partial(cluster.on, MANAGERS[0])
    site.mkdir()
    (site / "compose.yaml").write_text(COMPOSE)
    run_pods(cluster)
    manager("deploy", site)

    address = cluster.machine("ip", WORKER).strip()
    wait_until("the site answers", partial(site_answers, address))
    for _ in range(VISITS):
        wait_until("the site answers again", partial(site_answers, address))
    fetch = ("exec", "database", "--", "wget", "-qO-", "http://web:8080")
    wait_until("a task reaches another", partial(manager, *fetch))
    time.sleep(SHORT_REST_SECONDS)

    for command in (["logs", "web"], ["ps"], ["top"], ["status"]):
        manager(*command)
    manager("stack", "rm", "site")


def main() -> None:
    cluster = Cluster(Path(sys.argv[1]))
    run("ip", "link", "set", "lo", "up")
    try:
        print("recording an idle cluster", flush=True)
        form(cluster)
        # Even an idle node has images. Later, the worker also gets the manager's.
        import_image(cluster, MANAGERS[0], "web")
        import_image(cluster, WORKER, "database")
        time.sleep(LONG_REST_SECONDS)
        restart(cluster)
        time.sleep(SHORT_REST_SECONDS)

        print("recording a cluster with a site", flush=True)
        (cluster.scratch / BUSY).touch()
        run_site(cluster)
    except Exception:
        for log in sorted(cluster.data.glob("machines/*/machine.log")):
            print(f"--- {log.parent.name}", *log.read_text().splitlines()[-10:], sep="\n")
        raise
    finally:
        cluster.machine("rm", "--all")


if __name__ == "__main__":
    main()
