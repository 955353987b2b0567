"""A cluster of local machines, controlled by the `pontoon` command and by the API on the daemons' unix sockets."""

import contextlib
import http.client
import json
import os
import pathlib
import shutil
import socket
import subprocess
import time

IMAGE = "bench/box:1"
# Exits immediately on SIGTERM, which a shell without a trap ignores as process 1.
IDLE = ["sh", "-c", 'trap "exit 0" TERM; while :; do sleep 3600 & wait; done']
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
PODS = "/api/v1/namespaces/default/pods"
SERVICES = "/api/v1/namespaces/default/services"
# Seconds.
TIMEOUT = 120


class UnixConnection(http.client.HTTPConnection):
    """HTTP over a unix socket."""

    def __init__(self, path, timeout):
        super().__init__("localhost", timeout=timeout)
        self.path = str(path)

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self.path)


class Cluster:
    """Machines `bench-a`, `bench-b` …: first the managers, then the workers. `environment` is added to the environment
    of their daemons. Without `form_cluster`, they are only created. With `own_programs`, each runs a copy of the
    program, so that they share no memory, like real servers."""

    def __init__(self, options, managers, workers=0, environment=None, form_cluster=True, own_programs=False):
        self.environment, self.form_cluster = {**os.environ, **(environment or {})}, form_cluster
        self.program = str(options.bin / "pontoon")
        self.own_programs = own_programs
        self.dir = options.scratch / "machines-of-a-cluster"
        self.names = [f"bench-{letter}" for letter in "abcdefgh"[: managers + workers]]
        self.managers = self.names[:managers]
        self.archive = options.scratch / "box.tar"

    def __enter__(self):
        self.dir.mkdir()
        try:
            # Nothing listens at this address, so that no measurement waits for a registry.
            create = ("--data-dir", str(self.dir), "machine", "create", "--default-registry", "127.0.0.1:9")
            if self.own_programs:
                for name in self.names:
                    (self.dir / name).mkdir()
                    self.run(*create, name, program=shutil.copy(self.program, self.dir / name))
            else:
                self.run(*create, *self.names)
            if self.form_cluster:
                self.init_and_join()
        except BaseException:
            self.__exit__()
            raise
        return self

    def init_and_join(self):
        """Creates a cluster on the first machine, and joins the others to it."""
        self.on(self.names[0], "init")
        for name in self.names[1:]:
            role = "manager" if name in self.managers else "worker"
            token = json.loads(self.on(self.names[0], "join-token", role, "--output", "json"))
            self.on(name, "join", "--token", token["token"], token["address"])
        self.wait_until(lambda: self.ready_nodes() == len(self.names), "all nodes are ready")

    def __exit__(self, *_):
        existing = [name for name in self.names if (self.dir / "machines" / name).exists()]
        if existing:
            self.host("machine", "rm", *existing)
        subprocess.run(["rm", "-rf", self.dir, f"{self.dir}.lock"], check=True)

    def run(self, *args, program=None):
        command = [program or self.program, *args]
        result = subprocess.run(command, capture_output=True, text=True, check=False, env=self.environment)
        if result.returncode:
            raise RuntimeError(f"pontoon {' '.join(args[2:])}: {result.stderr.strip()}")
        return result.stdout

    def host(self, *args):
        """Runs a command that manages the machines."""
        return self.run("--data-dir", str(self.dir), *args)

    def run_dir(self, name):
        return self.dir / "machines" / name / "run"

    def on(self, name, *args):
        """Runs a command on a machine."""
        return self.run("--run-dir", str(self.run_dir(name)), *args)

    @contextlib.contextmanager
    def request(self, name, method, path, timeout=TIMEOUT, body=None):
        """Sends a request to a machine's daemon. Yields the response, whose body can be read as a stream."""
        with contextlib.closing(UnixConnection(self.run_dir(name) / "pontoon.sock", timeout)) as connection:
            text = body and json.dumps(body)
            connection.request(method, path, text, {"content-type": "application/json"} if body else {})
            response = connection.getresponse()
            if response.status >= 300:
                raise OSError(f"{method} {path}: {response.status} {response.read(400)}")
            yield response

    def api(self, name, method, path, timeout=TIMEOUT, body=None):
        """Sends a request to a machine's daemon, and returns the JSON in the response."""
        with self.request(name, method, path, timeout, body) as response:
            return json.load(response)

    def wait_until(self, condition, description, pause=0.05, timeout=TIMEOUT):
        """Waits until a condition is true. Failed requests and commands count as false."""
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError, http.client.HTTPException, RuntimeError):
                if condition():
                    return
            time.sleep(pause)
        raise TimeoutError(f"timed out after {timeout} s, waiting until {description}")

    def ready_nodes(self):
        nodes = self.api(self.names[0], "GET", "/pontoon/v1/nodes", timeout=2)["nodes"]
        return sum(node["status"] == "Ready" for node in nodes)

    def leader(self):
        return json.loads(self.on(self.names[0], "status", "--output", "json"))["leader"]

    def load_image(self):
        """Imports a busybox image on every node, so that no pod waits for a transfer."""
        if not self.archive.exists():
            root = self.archive.with_suffix(".root")
            (root / "bin").mkdir(parents=True)
            subprocess.run(["cp", "/bin/busybox", root / "bin/busybox"], check=True)
            for applet in ("sh", "sleep", "true"):
                (root / "bin" / applet).symlink_to("busybox")
            subprocess.run(["tar", "-C", root, "-cf", self.archive, "."], check=True)
        for name in self.names:
            self.on(name, "image", "import", str(self.archive), IMAGE)

    def deploy(self, name, replicas, image=IMAGE, args=IDLE, port=None):
        """Creates a Deployment, and a Service if `port` is given."""
        labels = {"app": name}
        metadata = {"name": name, "labels": labels}
        fields = {"POD_NAME": "metadata.name", "POD_IP": "status.podIP", "NODE_NAME": "spec.nodeName"}
        env = [{"name": key, "valueFrom": {"fieldRef": {"fieldPath": path}}} for key, path in fields.items()]
        container = {"name": name, "image": image, "args": args or [], "env": env}
        if port:
            outer, inner = map(int, port.split(":"))
            container["ports"] = [{"containerPort": inner}]
            container["readinessProbe"] = {"tcpSocket": {"port": inner}, "periodSeconds": 1}

        template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
        spec = {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}
        self.api(self.names[0], "POST", DEPLOYMENTS, body={"metadata": metadata, "spec": spec})
        if port:
            spec = {"selector": labels, "ports": [{"port": outer, "targetPort": inner}]}
            self.api(self.names[0], "POST", SERVICES, body={"metadata": metadata, "spec": spec})

    def pods(self, app, at=None, timeout=TIMEOUT):
        path = f"{PODS}?labelSelector=app%3D{app}"
        return self.api(at or self.names[0], "GET", path, timeout=timeout)["items"]

    def wait_ready(self, app, count):
        """Waits until `count` pods are ready, by a watch: polling would use CPU time that is measured."""
        ready = set()
        with self.request(self.names[0], "GET", f"{PODS}?watch=true&labelSelector=app%3D{app}") as events:
            while len(ready) < count:
                event = json.loads(events.readline())
                uid = event["object"]["metadata"]["uid"]
                ready_now = event["type"] != "DELETED" and is_ready(event["object"])
                ready.add(uid) if ready_now else ready.discard(uid)

    def delete(self, app):
        self.api(self.names[0], "DELETE", f"{DEPLOYMENTS}/{app}?propagationPolicy=Foreground")
        # The Deployment goes after its pods.
        path = f"{DEPLOYMENTS}?fieldSelector=metadata.name%3D{app}"
        self.wait_until(lambda: not self.api(self.names[0], "GET", path)["items"], f"{app} and its pods are gone")

    def machine(self, name):
        """A machine's entry in `machine ls`, with its address and the process id of its init process."""
        machines = json.loads(self.host("machine", "ls", "--output", "json"))["machines"]
        return next(m for m in machines if m["name"] == name)

    def daemon(self, name):
        """The process id of a machine's daemon."""
        init = self.machine(name)["pid"]
        children = pathlib.Path(f"/proc/{init}/task/{init}/children").read_text().split()
        return next(int(pid) for pid in children if comm(pid) != "pontoon-shim")

    def shims(self):
        """The process ids of the pods' shims on all machines."""
        machines_dir = str(self.dir).encode()
        pids = [pid for pid in os.listdir("/proc") if comm(pid) == "pontoon-shim"]
        return [int(pid) for pid in pids if machines_dir in pathlib.Path(f"/proc/{pid}/mountinfo").read_bytes()]


def comm(pid):
    """The name of a process, or an empty string if it has exited."""
    try:
        return pathlib.Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return ""


def is_ready(pod):
    conditions = pod.get("status", {}).get("conditions") or []
    ready = any(c["type"] == "Ready" and c["status"] == "True" for c in conditions)
    return ready and "deletionTimestamp" not in pod["metadata"]
