"""The interfaces of one server, each as the start of a command line."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
import os
import shlex
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

from cluster import Cluster
from wide_relay import Relay

API_PORT, CONSUL_PORT, ETCD_PORT = 6443, 8500, 2379
DAEMON_VARIABLES = {
    "PONTOON_CLIENT_ADDR": "0.0.0.0",
    "PONTOON_ETCD_LISTEN": "0.0.0.0",
    "RESTIC_PASSWORD": "a password for the benchmark",
}


class Clients:
    """`server` and `docker` use the daemon's sockets. All others pass the relay."""

    def __init__(self, cluster: Cluster, relay: Relay, home: Path) -> None:
        self.cluster, self.node, self.project = cluster, cluster.names[0], home / "shop"
        self.project.mkdir(parents=True)
        # Nothing of the user's contexts and proxies.
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(home), **DAEMON_VARIABLES}
        run_dir, address = cluster.run_dir(self.node), cluster.machine(self.node)["address"]
        self.commands = {"server": [cluster.program, "--run-dir", str(run_dir)]}

        kubeconfig = home / "kubeconfig"
        self.run(f"kubeconfig --server {relay.listen(address, API_PORT)} --file {kubeconfig}")
        self.run("acl enable --default-policy allow")
        self.variables |= json.loads(self.run(f"etcd-env --dir {home}/etcd --output json"))
        self.variables["ETCDCTL_ENDPOINTS"] = f"https://{relay.listen(address, ETCD_PORT)}"
        self.variables["CONSUL_HTTP_ADDR"] = relay.listen(address, CONSUL_PORT)

        remote = ["env", f"KUBECONFIG={kubeconfig}"]
        nowhere = [f"PONTOON_RUN_DIR={home}/none", f"PONTOON_DATA_DIR={home}/none"]
        self.commands |= {
            "laptop": [*remote, *nowhere, cluster.program],
            "kubectl": [*remote, "kubectl"],
            "docker": ["docker", "--host", f"unix://{run_dir}/docker.sock"],
            "consul": [os.environ.get("PONTOON_CONSUL", "consul")],
            "etcdctl": ["etcdctl"],
        }
        self.sign_in(relay, address, home / "cookies")

    def sign_in(self, relay: Relay, address: str, cookies: Path) -> None:
        link = urlsplit(json.loads(self.run("ui --output json"))["url"])
        self.dashboard = f"https://{relay.listen(address, link.port or 443)}"
        # The certificate is the cluster's own.
        curl = ["curl", "--silent", "--show-error", "--fail", "--insecure"]
        self.commands["dashboard"] = [*curl, "--cookie", str(cookies)]
        secret = json.dumps({"once": link.fragment.removeprefix("once=")})
        session = self.run(f"/ui/session --json '{secret}' --cookie-jar {cookies}", "dashboard")
        self.commands["dashboard"] += ["--header", f"X-Pontoon-Key: {json.loads(session)['key']}"]

    def command(self, interface: str, text: str) -> list[str]:
        words = shlex.split(text)
        if interface != "dashboard":
            return [*self.commands[interface], *words]

        curl = [*self.commands[interface], self.dashboard + words[0], *words[1:]]
        if words[0] != "/ui/live":
            return curl
        # This stream never ends, and its first line has all rows.
        first_line = 'read -r line < <(exec "$@" --no-buffer); kill $!; [[ $line = *rows* ]]'
        return ["bash", "-c", first_line, "curl", *curl]

    def run(self, text: str, interface: str = "server") -> str:
        """Runs a command in the project's directory, without measuring it."""
        command = self.command(interface, text)
        result = subprocess.run(
            command, cwd=self.project, env=self.variables, capture_output=True, text=True
        )
        if result.returncode:
            raise RuntimeError(f"{text}: {result.stderr.strip()}")
        return result.stdout
