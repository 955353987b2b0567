"""A real Kubernetes cluster on local machines, with the same interface as a Pontoon cluster."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import contextlib
import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from cluster import TIMEOUT, Cluster, comm

ROOT = Path(__file__).resolve().parents[2]
CONFINE = ROOT / "crates/app/pontoon/tests/probe/confine-kubelet"
NODE = ROOT / "bench/peers/kubernetes-node.sh"
CONTROL_PLANE = ("etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler")
DAEMONS = (*CONTROL_PLANE, "containerd", "kubelet", "kube-proxy")
PROGRAMS = (*DAEMONS, "ctr", "curl", "nft", "openssl", "runc")
# The image of the pods' sandboxes.
PAUSE_IMAGE = "pause:1"
# The kernel shortens a process's name to this length.
COMM_LENGTH = 15


class KubernetesCluster(Cluster):
    """One control plane node and these workers. `images` is an archive that all nodes load."""

    def __init__(self, options: Namespace, workers: int, images: Path) -> None:
        super().__init__(options, 1, workers, form_cluster=False)
        self.images, self.shared = images, self.dir / "kubernetes"
        self.token = secrets.token_hex(16)
        self.nodes: list[subprocess.Popen[bytes]] = []
        self.server = ""

    def __enter__(self) -> Self:
        super().__enter__()
        try:
            self.start()
        except BaseException:
            self.print_logs()
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        super().__exit__()
        for node in self.nodes:
            node.wait()
        cgroups = ["-depth", "-type", "d", "-path", f"*/{self.cgroup('*')}", "-delete"]
        subprocess.run(["find", "/sys/fs/cgroup", *cgroups], check=True)

    def cgroup(self, name: str) -> str:
        return f"kubernetes-{os.getpid()}-{name}"

    def start(self) -> None:
        addresses = [self.machine(name)["address"] for name in self.names]
        self.server = addresses[0]
        self.write_shared_files()

        for number, name in enumerate(self.names):
            (self.shared / name).mkdir()
            enter = [self.program, "--data-dir", self.dir, "machine", "ssh", name, "--"]
            command = [*enter, CONFINE, self.cgroup(name), NODE, self.shared, number, *addresses]
            with (self.shared / name / "node.log").open("w") as log:
                node = subprocess.Popen(
                    list(map(str, command)),
                    cwd=self.shared / name,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
            self.nodes.append(node)

        self.wait_until(lambda: self.ready_nodes() == len(self.names), "all nodes are ready", 0.5)
        account = "/api/v1/namespaces/default/serviceaccounts/default"
        self.wait_until(lambda: self.api(self.names[0], "GET", account), "pods can be created", 0.5)

    def write_shared_files(self) -> None:
        self.shared.mkdir()
        shutil.copy(self.images, self.shared / "images.tar")
        (self.shared / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        key = ["openssl", "genrsa", "-out", str(self.shared / "accounts.key"), "2048"]
        subprocess.run(key, capture_output=True, check=True)

        server = {"server": f"https://{self.server}:6443", "insecure-skip-tls-verify": True}
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "bench",
            "contexts": [{"name": "bench", "context": {"cluster": "bench", "user": "bench"}}],
            "clusters": [{"name": "bench", "cluster": server}],
            "users": [{"name": "bench", "user": {"token": self.token}}],
        }
        (self.shared / "kubeconfig").write_text(json.dumps(kubeconfig))

    def print_logs(self) -> None:
        for log in sorted(self.shared.glob("*/*.log")):
            lines = log.read_text(errors="replace").splitlines()[-3:]
            print(f"--- {log.relative_to(self.shared)}", *(line[:300] for line in lines), sep="\n")

    @contextlib.contextmanager
    def request(
        self, _: str, method: str, path: str, timeout: float = TIMEOUT, body: object = None
    ) -> Iterator[http.client.HTTPResponse]:
        # kube-apiserver has signed its own certificate.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/json"}
        connection = http.client.HTTPSConnection(self.server, 6443, timeout=timeout, context=tls)
        with contextlib.closing(connection):
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            if response.status >= http.client.MULTIPLE_CHOICES:
                raise OSError(f"{method} {path}: {response.status} {response.read(400)!r}")
            yield response

    def ready_nodes(self) -> int:
        nodes = self.api(self.names[0], "GET", "/api/v1/nodes", timeout=2)["items"]
        conditions = [one for node in nodes for one in node["status"].get("conditions", [])]
        return sum(one["type"] == "Ready" and one["status"] == "True" for one in conditions)

    def daemons(self, name: str) -> list[int]:
        """The process ids of Kubernetes' daemons on a machine. All of them must run."""
        expected = DAEMONS if name in self.managers else DAEMONS[len(CONTROL_PLANE) :]
        names = {program[:COMM_LENGTH] for program in expected}
        namespace = Path(f"/proc/{self.machine(name)['pid']}/ns/pid").readlink()
        processes = (path for path in Path("/proc").glob("[0-9]*") if comm(path.name) in names)
        pids = [int(path.name) for path in processes if (path / "ns/pid").readlink() == namespace]
        if len(pids) != len(expected):
            self.print_logs()
            raise RuntimeError(f"only {', '.join(map(comm, pids))} run on {name}")
        return pids
