"""The scenario with three servers that follows the README's steps."""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from machines import HOST, Server, run, until
from servers import SHARE, Lab, check, check_equal, say
from workloads import PAGE, load_nginx

BLOG = "blog.example.com"
CURL = ["curl", "--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", "60"]


@contextlib.contextmanager
def certificate_authority(lab: Lab, server: Server) -> Iterator[Path]:
    """Runs pebble, and a name server in which every name leads to the server. Yields the root."""
    certificate, key = SHARE / "pebble.pem", "pebble.key"
    run(
        *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
        *("-nodes", "-subj", "/CN=pebble", "-addext", f"subjectAltName=IP:{HOST}"),
        *("-addext", "basicConstraints=CA:FALSE", "-keyout", key, "-out", certificate),
    )
    settings = {"listenAddress": f"{HOST}:14000", "managementListenAddress": f"{HOST}:15000"}
    files = {"certificate": str(certificate), "privateKey": key}
    Path("pebble.json").write_text(json.dumps({"pebble": {**settings, **files, "httpPort": 80}}))

    names = [str(lab.tool("bin/pebble-challtestsrv")), f"-defaultIPv4={server.address}"]
    names += [f"-dns01={HOST}:53", f"-management={HOST}:8055"]
    names += ["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]
    pebble = [str(lab.tool("bin/pebble")), "-config", "pebble.json", "-dnsserver", f"{HOST}:53"]
    environment = {"PATH": os.environ["PATH"], "PEBBLE_VA_NOSLEEP": "1"}
    with contextlib.ExitStack() as stack:
        log = stack.enter_context(open("pebble.log", "w"))
        for command in (names, pebble):
            process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)

        url = f"https://{HOST}:15000/roots/0"
        root = Path("pebble-root.pem")
        root.write_text(until("pebble answers", lambda: run(*CURL, "--cacert", certificate, url)))
        yield root


def join(
    first: Server, server: Server, role: str, binary: str = "/lab/pontoon", options: str = ""
) -> None:
    token = first.sh(f"pontoon join-token --quiet {role}")
    server.sh(f"{binary} install --join {token}@{first.address}:2377 {options}")
    say(f"{server.name} has joined as a {role}")


def wait_for_nodes(first: Server, count: int = 3) -> None:
    until("all nodes are ready", lambda: first.sh("pontoon node ls").count(" Ready ") == count)


def readme(lab: Lab) -> None:
    """The README's steps 1 to 4: install, a site with HTTPS, two more servers, and a look."""
    first = lab.bare(1)[0]
    first.sh("/lab/pontoon install")
    load_nginx(lab, first)
    say("1. installed")

    with certificate_authority(lab, first) as root:
        authority = f"--server https://{HOST}:14000/dir --ca-file /lab/pebble.pem"
        first.sh(f"pontoon acme enable --accept-terms {authority}")
        first.sh(f"pontoon deploy --image nginx --name blog --replicas 3 --port 80 --host {BLOG}")

        def serves(server: Server) -> None:
            at = ["--cacert", str(root), "--resolve", f"{BLOG}:443:{server.address}"]
            page = until(f"{server.name} serves", lambda: run(*CURL, *at, f"https://{BLOG}/"))
            check_equal("the page", page, PAGE)

        serves(first)
        say("2. the site has a certificate")

    servers = lab.up(3)
    for server in servers[1:]:
        join(first, server, "manager")
    wait_for_nodes(first)
    for server in servers:
        serves(server)

    def has_spread() -> bool:
        tasks = json.loads(first.sh("pontoon ps blog -o json"))["items"]
        running = [task for task in tasks if task["status"]["phase"] == "Running"]
        return len({task["spec"]["nodeName"] for task in running}) == 3

    until("the pods have spread", has_spread)
    say("3. each server serves the site, and has one of its pods")

    check(f"https://{first.address}:6444" in first.sh("pontoon ui"), "no link to the dashboard")
    check("<html" in run(*CURL, "--insecure", f"https://{first.address}:6444/ui/"), "no dashboard")
    until("`ps` has the pods", lambda: first.sh("pontoon ps").count("Running") == 3)
    until("`top` has the servers", lambda: first.sh("pontoon top").count("server") == 3)
    until("`logs` has nginx's", lambda: "start worker" in first.sh("pontoon logs blog"))
    say("4. the dashboard, `ps`, `top` and `logs` answer")
