#!/usr/bin/env python3
"""Tests the client of a signed release on this computer, which can run Linux, macOS or Windows.

    packaging/smoke/client.py DIR

DIR is the output of `packaging/sign`. Only Linux can run a cluster, so the client talks to a mock
API server on 127.0.0.1. The test needs `ssh` and `openssl`, and only writes temporary files.
"""

import argparse
import contextlib
import hashlib
import json
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import zipfile
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

TIMEOUT_SECONDS = 120
TOKEN = "smoke-token"
POD = "smoke-pod"
OPENSSL_CONFIG = """
[req]
distinguished_name = name
[name]
[extensions]
subjectAltName = IP:127.0.0.1
basicConstraints = CA:FALSE
"""


class Failure(Exception):
    """A check failed."""


def run(*command: str | Path, status: int = 0, expect: str = "") -> None:
    """Runs a command, and checks its exit status and that its output contains `expect`."""
    print("$", *command, flush=True)
    result = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_SECONDS
    )
    output = (result.stdout + result.stderr).decode(errors="replace")
    if result.returncode != status:
        raise Failure(f"the exit status is {result.returncode} instead of {status}:\n{output}")
    if expect not in output:
        raise Failure(f"the output doesn't contain {expect!r}:\n{output}")


def install(release: Path, directory: Path) -> Path:
    """Installs the client as the manual says, and returns its path."""
    if os.name != "nt":
        os.environ["PONTOON_DOWNLOAD_URL"] = release.as_uri()
        run("sh", release / "install.sh", "--client", "--prefix", directory)
        return directory / "bin/pontoon"

    archive = release / f"pontoon-client-{version_of(release)}-windows-x86_64.zip"
    checksum = hashlib.sha256(archive.read_bytes()).hexdigest()
    if f"{checksum}  {archive.name}" not in (release / "SHA256SUMS").read_text().splitlines():
        raise Failure(f"SHA256SUMS doesn't match {archive.name}")
    with zipfile.ZipFile(archive) as files:
        files.extractall(directory)
    return directory / archive.stem / "pontoon.exe"


def version_of(release: Path) -> str:
    lines = (release / "install.sh").read_text().splitlines()
    return next(line.split("'")[1] for line in lines if line.startswith("version="))


class MockApi(BaseHTTPRequestHandler):
    """Serves the version to anyone, and a list of one pod to clients that have the token."""

    def do_GET(self) -> None:
        if self.path == "/version":
            self.reply(200, {"gitVersion": "v1.0.0+pontoon-mock"})
        elif self.headers["Authorization"] != f"Bearer {TOKEN}":
            self.reply(401, {"kind": "Status", "code": 401, "reason": "Unauthorized"})
        elif self.path == "/api/v1/namespaces/default/pods":
            self.reply(200, {"kind": "PodList", "items": [{"metadata": {"name": POD}}]})
        else:
            self.reply(404, {"kind": "Status", "code": 404, "reason": "NotFound"})

    def reply(self, status: int, document: object) -> None:
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def create_certificate(name: str) -> None:
    """Writes a self-signed certificate for 127.0.0.1 to NAME.pem, and its key to NAME.key."""
    Path("openssl.cnf").write_text(OPENSSL_CONFIG)
    run(
        *("openssl", "req", "-x509", "-sha256", "-newkey", "rsa:2048", "-nodes", "-days", "1"),
        *("-subj", f"/CN={name}", "-config", "openssl.cnf", "-extensions", "extensions"),
        *("-keyout", f"{name}.key", "-out", f"{name}.pem"),
    )


@contextlib.contextmanager
def mock_api() -> Iterator[str]:
    """Runs the mock with the certificate in server.pem, and yields its URL."""
    create_certificate("server")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("server.pem", "server.key")
    with ThreadingHTTPServer(("127.0.0.1", 0), MockApi) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"https://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def write_kubeconfig(url: str, authority: str) -> str:
    config = {
        "current-context": "mock",
        "contexts": [{"name": "mock", "context": {"cluster": "mock", "user": "mock"}}],
        "clusters": [
            {"name": "mock", "cluster": {"server": url, "certificate-authority": authority}}
        ],
        "users": [{"name": "mock", "user": {"token": TOKEN}}],
    }
    Path("kubeconfig").write_text(json.dumps(config))
    return "kubeconfig"


def check_local_commands(client: Path, version: str) -> None:
    run(client, "--version", expect=f"pontoon {version}")
    run(client, "deploy", "--help", expect="--host")
    run(client, "completion", "zsh", expect="#compdef pontoon")
    run(client, "licenses", expect="Apache")
    run(client, "--no-such-option", status=2, expect="--no-such-option")


def check_https(client: Path) -> None:
    """The client sends its token to a server that it trusts, and rejects any other server."""
    create_certificate("other")
    with mock_api() as url:
        command = [str(client), "ps", "--output", "json", "--kubeconfig"]
        run(*command, write_kubeconfig(url, "server.pem"), expect=POD)
        run(*command, write_kubeconfig(url, "other.pem"), status=1, expect="certificate")


def check_ssh(client: Path) -> None:
    """`login` starts this computer's ssh, which must accept the client's options and connect."""
    greetings = []

    def hang_up(listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    connection.sendall(b"SSH-2.0-mock\r\n")
                    greetings.append(connection.recv(4))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=hang_up, args=[listener], daemon=True).start()
        port = str(listener.getsockname()[1])
        run(client, "login", "smoke@127.0.0.1", "--port", port, status=1)
    if b"SSH-" not in greetings:
        raise Failure("`login` didn't connect with ssh")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", metavar="DIR", type=Path)
    release = parser.parse_args().release.resolve()

    with tempfile.TemporaryDirectory() as name, contextlib.chdir(name):
        directory = Path.cwd()
        os.environ |= {"XDG_CONFIG_HOME": str(directory / "config"), "NO_PROXY": "127.0.0.1"}
        client = install(release, directory)
        check_local_commands(client, version_of(release))
        check_https(client)
        check_ssh(client)
    print("passed")


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError, subprocess.TimeoutExpired) as failure:
        sys.exit(f"error: {failure}")
