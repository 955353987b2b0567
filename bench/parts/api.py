"""The Kubernetes API: a Pontoon manager against kube-apiserver with etcd, with the same client and the same kind of certificates.

Each side runs in a network namespace, and they take turns. The pods are bound to a node that is only an object, so nobody schedules or runs them. It also
measures what a user's role and `managedFields` cost Pontoon.
"""

# The client uses HTTP/2 and an administrator certificate. Pods are assigned to a node that only
# exists as an API object, so they never run. Pontoon runs as a full node, including controllers and
# the audit log, while the peer is just kube-apiserver and etcd. The two sides take turns, and share
# the same two cores with the client.

import base64
import contextlib
import copy
import http.client
import pathlib
import re
import shutil
import ssl
import subprocess
import tempfile
import urllib.request

from cluster import TIMEOUT, Cluster
from etcd import Nodes, describe_rates, measure_in_turn
from memory import cpu_seconds
from table import joined, series

CLIENTS = (1, 16)
OPS = {"get": "get a pod", "list": "list 500 pods", "update": "update a ConfigMap", "create": "create a pod"}
# The files that the client reads, and the fields of a kubeconfig with their content.
CREDENTIALS = {
    "ca.pem": "certificate-authority-data", "cert.pem": "client-certificate-data", "key.pem": "client-key-data",
}
OPENSSL_CONFIG = "[req]\ndistinguished_name = name\n[name]\n"


def describe_rates_and_cpu(results, others):
    return describe_rates(results, others), series([result["cpu_us"] for result in results], "µs", others)


class ApiServer(Nodes):
    """A server of the Kubernetes API."""

    port = 6443

    def __init__(self, options):
        super().__init__(options, 1)
        self.files = options.scratch / f"api-{self.name}"

    def client(self, op, *args, user="admin"):
        """Runs the load generator `api_load` with the certificate of a user, and returns its output."""
        command = [self.options.bin / "examples/api_load", op, self.endpoints[0], self.files / user, *args]
        result = subprocess.run([str(arg) for arg in command], capture_output=True, text=True, check=False)
        if result.returncode:
            raise RuntimeError(f"{self.name}: {op}: {result.stderr.strip()[-500:]}")
        return result.stdout

    def server_pid(self):
        """The process that serves the API."""
        return self.cluster.daemon(self.cluster.names[0])

    def load(self, op, user="admin"):
        """This server and its client, for `measure_loads`."""
        return self, lambda count: self.client(op, count, self.options.seconds, user=user)


class Pontoon(ApiServer):
    name = "Pontoon"

    def __enter__(self):
        self.cluster = Cluster(self.options, 1)
        self.cluster.__enter__()
        try:
            manager = self.cluster.names[0]
            self.save_credentials("admin", self.cluster.on(manager, "kubeconfig"))
            self.save_credentials("user", self.cluster.on(manager, "user", "add", "bench", "--role", "edit"))
            self.client("prepare")
        except BaseException:
            self.__exit__()
            raise
        return self

    def save_credentials(self, user, kubeconfig):
        """Writes the certificates in a kubeconfig to files."""
        directory = self.files / user
        directory.mkdir(parents=True)
        for file, field in CREDENTIALS.items():
            encoded = re.search(rf"{field}: (\S+)", kubeconfig)
            if not encoded:
                raise RuntimeError(f"the kubeconfig of {user} has no {field}")
            (directory / file).write_bytes(base64.b64decode(encoded[1]))

    def __exit__(self, *error):
        super().__exit__(*error)
        shutil.rmtree(self.files, ignore_errors=True)

    def pid(self, name):
        return self.cluster.daemon(name)

    def has_managed_fields(self):
        """Whether a ConfigMap that `update` changes has `managedFields`."""
        path = "/api/v1/namespaces/prepared/configmaps/o0"
        return "managedFields" in self.cluster.api(self.cluster.names[0], "GET", path)["metadata"]


class KubeApiserver(ApiServer):
    name = "kube-apiserver"

    def __init__(self, options, program):
        super().__init__(options)
        self.program, self.processes = program, []
        self.endpoint_address = self.context = None

    def __enter__(self):
        self.cluster = Cluster(self.options, 1, form_cluster=False)
        self.cluster.__enter__()
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error):
        for process in reversed(self.processes):
            process.kill()
            process.wait()
        super().__exit__(*error)
        shutil.rmtree(self.files, ignore_errors=True)

    def start(self):
        """Starts etcd and kube-apiserver, and waits until they are ready."""
        machine, files = self.cluster.names[0], self.files / "admin"
        address = self.cluster.machine(machine)["address"]
        self.create_certificates(files, address)
        etcd = ["etcd", "--data-dir", self.files / "etcd", "--logger", "zap", "--log-level", "error"]
        kube_apiserver = [
            self.program, "--etcd-servers=http://127.0.0.1:2379", f"--bind-address={address}", "--authorization-mode=Node,RBAC",
            f"--client-ca-file={files}/ca.pem", f"--tls-cert-file={files}/server.pem", f"--tls-private-key-file={files}/server.key",
            f"--service-account-signing-key-file={files}/server.key", f"--service-account-key-file={files}/server.pub",
            "--service-account-issuer=https://kubernetes.default.svc", "--service-cluster-ip-range=10.96.0.0/16",
            # No controller creates service accounts here, or removes the taints of new nodes.
            "--disable-admission-plugins=ServiceAccount,TaintNodesByCondition",
        ]
        self.start_program(*etcd)
        self.start_program(*kube_apiserver)
        self.endpoint_address = self.endpoints[0]
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.load_verify_locations(files / "ca.pem")
        self.context.load_cert_chain(files / "cert.pem", files / "key.pem")
        is_ready = lambda: urllib.request.urlopen(f"https://{self.endpoint_address}/readyz", timeout=5, context=self.context).read() == b"ok"
        try:
            self.cluster.wait_until(is_ready, "it is ready")
        except TimeoutError as error:
            raise RuntimeError(f"kube-apiserver: {error}; the end of its log: {(self.files / 'log').read_text()[-500:]}") from error

    def start_program(self, *command):
        """Starts a program of the control plane."""
        with open(self.files / "log", "a", encoding="utf-8") as output:
            self.processes.append(self.inside(self.cluster.names[0], *command, stdout=output, stderr=output))

    def connect(self):
        """A connection of the administrator."""
        return http.client.HTTPSConnection(self.endpoint_address, timeout=TIMEOUT, context=self.context)

    def create_certificates(self, files, address):
        """Creates a certificate authority, and certificates of the server and an administrator."""
        files.mkdir(parents=True)
        (files / "openssl.cnf").write_text(OPENSSL_CONFIG)

        def certificate(subject, key, file, extension, *signed_by):
            command = ["openssl", "req", "-x509", "-config", "openssl.cnf", "-days", "7", "-subj", subject, "-addext", extension]
            command += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", key, "-out", file]
            subprocess.run([*command, *signed_by], cwd=files, capture_output=True, check=True)

        by_authority = ("-CA", "ca.pem", "-CAkey", "ca.key")
        certificate("/CN=bench", "ca.key", "ca.pem", "basicConstraints=critical,CA:TRUE")
        certificate("/CN=server", "server.key", "server.pem", f"subjectAltName=IP:{address}", *by_authority)
        certificate("/O=system:masters/CN=admin", "key.pem", "cert.pem", "extendedKeyUsage=clientAuth", *by_authority)
        subprocess.run(["openssl", "pkey", "-in", "server.key", "-pubout", "-out", "server.pub"], cwd=files, check=True)

    def server_pid(self):
        return self.processes[-1].pid

    def cpu_seconds(self):
        return sum(cpu_seconds(process.pid) for process in self.processes)  # nsenter has executed the programs in its own process.


def measure_loads(op, group, *loads):
    """The cells of each load, with each number of clients: requests per second, and the servers' CPU time for each."""
    return measure_in_turn(op, CLIENTS, group, loads, describe_rates_and_cpu)


@contextlib.contextmanager
def peer(options):
    """kube-apiserver with the objects for the loads, or `None` if it is not installed."""
    program = options.peers.kube_apiserver()
    if not program:
        yield None
        return
    # Its machine exists beside Pontoon's, so it needs another directory.
    options = copy.copy(options)
    options.scratch = pathlib.Path(tempfile.mkdtemp(dir=options.scratch))
    with KubeApiserver(options, program) as server:
        server.client("prepare")
        yield server


def measure(options, rows, group):
    ours, by_user, theirs = {}, {}, dict.fromkeys(OPS, (None, None))
    with Pontoon(options) as server, peer(options) as other:

        def measure_op(op):
            loads = [server.load(op), server.load(op, "user")] + ([other.load(op)] if other else [])
            ours[op], by_user[op], *of_peer = measure_loads(op, group, *loads)
            theirs.update(zip([op], of_peer))

        for op in ("get", "list", "update"):
            measure_op(op)
        server.client("clear")
        without_fields = {op: measure_loads(op, group, server.load(op))[0] for op in ("list", "update")}
        if server.has_managed_fields():
            print("   updates without managedFields could not be measured: the server has added them again")
            del without_fields["update"]
        measure_op("create")  # At the end, because these pods stay.
    clients = f"{joined(CLIENTS)} clients"
    for op, name in OPS.items():
        rows.add(f"{name}; {clients}", ours[op][0], "kube-apiserver", theirs[op][0], True)
        rows.add(f"{name}; {clients}: the servers' CPU time for each", ours[op][1], "kube-apiserver + etcd", theirs[op][1])
    for op, (rates, _) in by_user.items():
        rows.add(f"{OPS[op]}, by a user with a role; {clients}", rates, "by an administrator", ours[op][0], True)
    for op, (rates, _) in without_fields.items():
        rows.add(f"{OPS[op]}, without `managedFields`; {clients}", rates, "with them", ours[op][0], True)
