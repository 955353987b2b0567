"""What the scenarios run on the servers: pods with a shell, a site and a database."""

import contextlib
import hashlib
import http.client
import io
import json
import tarfile
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from machines import Failure, Server, foreign_program, run, until
from servers import SHARE, Lab, check, check_equal, say

CORE = "/api/v1/namespaces/default"
APPS = "/apis/apps/v1/namespaces/default"
SITE = "site.example.com"
SITE_PORT = 30080
DATABASE_PORT = 30432
PAGE = "hello from nginx"
#: How long a client waits for a response, and between two requests, in seconds.
REQUEST_TIMEOUT = 60
REQUEST_INTERVAL = 1

Object = dict[str, Any]


def add_file(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    archive.addfile(entry, io.BytesIO(content))


def share_nginx(lab: Lab) -> None:
    """Makes /lab/nginx.tar: the tests' nginx with a page, as `nginx:latest`. It has busybox."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as files:
        site = f'server {{ listen 80; return 200 "{PAGE}"; }}'
        add_file(files, "etc/nginx/conf.d/default.conf", site.encode())

    with tarfile.open(lab.tool("images/archives/nginx.tar")) as source:
        parts = {entry.name: file.read() for entry in source if (file := source.extractfile(entry))}
    manifest = json.loads(parts["manifest.json"])[0]
    config = json.loads(parts[manifest["Config"]])
    config["rootfs"]["diff_ids"].append(f"sha256:{hashlib.sha256(layer.getvalue()).hexdigest()}")
    manifest |= {"RepoTags": ["nginx:latest"], "Layers": [*manifest["Layers"], "page.layer"]}
    parts["page.layer"] = layer.getvalue()
    parts[manifest["Config"]] = json.dumps(config).encode()
    parts["manifest.json"] = json.dumps([manifest]).encode()

    with tarfile.open(SHARE / "nginx.tar", "w") as archive:
        for name, content in parts.items():
            add_file(archive, name, content)


def load_nginx(lab: Lab, server: Server) -> None:
    share_nginx(lab)
    if "nginx" not in server.sh("pontoon image ls"):
        server.sh("pontoon image load /lab/nginx.tar")


def create(server: Server, path: str, name: str, spec: Object) -> None:
    server.request(
        "POST", path, {"metadata": {"name": name, "labels": {"app": name}}, "spec": spec}
    )


def exists(server: Server, path: str, name: str) -> bool:
    return any(item["metadata"]["name"] == name for item in server.get(path)["items"])


def pods(server: Server, app: str) -> list[Object]:
    return list(server.get(f"{CORE}/pods?labelSelector=app={app}")["items"])


def container_statuses(pod: Object) -> list[Object]:
    return list(pod["status"].get("containerStatuses", []))


def ready(server: Server, app: str, count: int = 1) -> list[Object]:
    """Waits until an application has this number of ready pods, and returns them."""

    def attempt() -> list[Object]:
        found = pods(server, app)
        is_ready = [pod for pod in found if any(c["ready"] for c in container_statuses(pod))]
        check(len(is_ready) == count, json.dumps([pod["status"] for pod in found]))
        return is_ready

    return until(f"{app} is ready", attempt)


def container_ids(server: Server, *apps: str) -> list[str]:
    found = [pod for app in apps for pod in pods(server, app)]
    return sorted(status["containerID"] for pod in found for status in container_statuses(pod))


@contextlib.contextmanager
def shell_pod(server: Server, name: str, script: str, **container: object) -> Iterator[None]:
    """Runs a script once in a pod, which is deleted afterwards. Needs `load_nginx`."""
    main = {"name": "main", "image": "nginx", "command": ["busybox", "sh", "-c", script]}
    spec = {"restartPolicy": "Never", "terminationGracePeriodSeconds": 0}
    create(server, f"{CORE}/pods", name, spec | {"containers": [main | container]})
    try:
        yield
    finally:
        with contextlib.suppress(Failure, OSError):
            server.request("DELETE", f"{CORE}/pods/{name}")


def ended(server: Server, name: str) -> Object:
    """Waits until a pod has ended, and returns it."""
    is_over = ("Failed", "Succeeded")
    return until(
        f"{name} has ended",
        lambda: next(
            (pod for pod in pods(server, name) if pod["status"]["phase"] in is_over), None
        ),
    )


def output(server: Server, name: str, script: str) -> str:
    """What a script prints in a new pod."""
    with shell_pod(server, name, script):
        ended(server, name)
        return str(server.get(f"{CORE}/pods/{name}/log")).strip()


def expose(server: Server, app: str, port: int, node_port: int) -> None:
    ports = [{"port": port, "nodePort": node_port}]
    spec = {"type": "NodePort", "selector": {"app": app}, "ports": ports}
    create(server, f"{CORE}/services", app, spec)


def template(app: str, pod: Object) -> Object:
    labels = {"app": app}
    return {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }


def fetch(server: Server, port: int, timeout: float = REQUEST_TIMEOUT) -> bool:
    """Gets the site's page from outside the server."""
    connection = http.client.HTTPConnection(server.address, port, timeout=timeout)
    with contextlib.closing(connection):
        connection.request("GET", "/", headers={"Host": SITE})
        response = connection.getresponse()
        check_equal(f"port {port}", (response.status, response.read().decode()), (200, PAGE))
    return True


def site_answers(server: Server) -> None:
    for port in (80, SITE_PORT):
        until(f"the site answers at port {port}", partial(fetch, server, port))


def run_site(lab: Lab, server: Server, replicas: int = 1) -> None:
    """Runs nginx behind an Ingress and a node port, unless it runs already."""
    if not exists(server, f"{APPS}/deployments", "site"):
        load_nginx(lab, server)
        pod = {"containers": [{"name": "main", "image": "nginx"}]}
        create(
            server, f"{APPS}/deployments", "site", template("site", pod) | {"replicas": replicas}
        )
        expose(server, "site", 80, SITE_PORT)

        backend = {"service": {"name": "site", "port": {"number": 80}}}
        paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
        ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
        create(server, ingresses, "site", {"rules": [{"host": SITE, "http": {"paths": paths}}]})
    ready(server, "site", replicas)
    site_answers(server)
    say("the site answers")


def sql(lab: Lab, server: Server, statement: str, port: int = DATABASE_PORT) -> str:
    """Runs a statement with psql, from outside the server."""
    psql = foreign_program(lab.tool("images/debian13/root"), "usr/lib/postgresql/17/bin/psql")
    address = f"postgresql://postgres:secret@{server.address}:{port}?sslmode=disable"
    return run(*psql, "-XAtq", address, "-c", statement, timeout=REQUEST_TIMEOUT)


def database_container() -> Object:
    return {
        "name": "main",
        "image": "postgres:17",
        "env": [{"name": "POSTGRES_PASSWORD", "value": "secret"}],
        "volumeMounts": [{"name": "data", "mountPath": "/var/lib/postgresql/data"}],
        "resources": {"requests": {"memory": "128Mi"}},
    }


def run_database(lab: Lab, server: Server, storage_class: str = "local") -> None:
    """Runs PostgreSQL on a volume, with the table `numbers`, unless it runs already."""
    if not exists(server, f"{APPS}/statefulsets", "database"):
        run("cp", lab.tool("images/archives/postgres.tar"), SHARE)
        server.sh("pontoon image load /lab/postgres.tar")

        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "400Mi"}}}
        claims = [
            {"metadata": {"name": "data"}, "spec": claim | {"storageClassName": storage_class}}
        ]
        spec = template("database", {"containers": [database_container()]})
        spec |= {"serviceName": "database", "volumeClaimTemplates": claims}
        create(server, f"{APPS}/statefulsets", "database", spec)
        expose(server, "database", 5432, DATABASE_PORT)
    table = "CREATE TABLE IF NOT EXISTS numbers (id serial); SELECT 1"
    until("the database answers", lambda: sql(lab, server, table))
    say("the database answers")


@dataclass
class Traffic:
    results: list[object] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


@contextlib.contextmanager
def repeated(request: Callable[[], object]) -> Iterator[Traffic]:
    """Repeats a request in the background."""
    traffic, stop = Traffic(), threading.Event()

    def repeat() -> None:
        while not stop.wait(REQUEST_INTERVAL):
            try:
                traffic.results.append(request())
            except (Failure, OSError, http.client.HTTPException) as error:
                traffic.errors.append(str(error))

    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield traffic
    finally:
        stop.set()
        thread.join()


def writes(lab: Lab, server: Server) -> contextlib.AbstractContextManager[Traffic]:
    """Inserts rows in the background. The results are those that the database has acknowledged."""
    return repeated(lambda: sql(lab, server, "INSERT INTO numbers DEFAULT VALUES RETURNING id"))


def check_rows(lab: Lab, server: Server, written: Traffic) -> None:
    rows = until("the database answers", lambda: sql(lab, server, "SELECT id FROM numbers"))
    check(written.results, f"no row was written: {written.errors[:3]}")
    check_equal("lost rows", set(written.results) - set(rows.split()), set())
