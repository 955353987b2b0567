"""A user's computer outside the server, with the standalone client, ssh, curl and a project."""

import contextlib
import os
import shlex
import shutil
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

from machines import HOST, Server, run
from servers import SHARE, Skipped

#: The TCP ports that the install guide says to block from the internet.
CLUSTER_PORTS = (2377, 6443, 6444, 7946, 10250)
#: How long a connection to an open port may take, in seconds.
CONNECT_TIMEOUT = 2
SSH_CONFIG = """Host my-server
HostName {address}
IdentityFile {key}
BatchMode yes
LogLevel ERROR
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
"""


def client_binary() -> Path:
    if not (SHARE / "client").exists():
        raise Skipped("pass the client's binary in --client")
    return SHARE / "client"


def open_ports(server: Server, *ports: int) -> list[int]:
    """Returns the ports that accept a connection from the laptop."""
    found = []
    for port in ports:
        with contextlib.suppress(OSError):
            socket.create_connection((server.address, port), CONNECT_TIMEOUT).close()
            found.append(port)
    return found


@contextlib.contextmanager
def provider_firewall() -> Iterator[None]:
    """Drops the laptop's packets to the cluster ports, as a firewall outside the server would."""
    ports = ", ".join(map(str, CLUSTER_PORTS))
    chain = f"chain output {{ type filter hook output priority 0; tcp dport {{ {ports} }} drop; }}"
    run("nft", "-f", "-", stdin=f"table inet provider {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        run("nft", "delete", "table", "inet", "provider")


class Laptop:
    """It knows the server as `my-server`, uses the lab's name server, and trusts one CA."""

    def __init__(self, home: Path, server: Server, authority: Path) -> None:
        self.home = home
        self.authority = authority.absolute()
        self.project = home / "my-app"
        self.project.mkdir()
        (home / "resolv.conf").write_text(f"nameserver {HOST}\n")

        programs = home / "bin"
        programs.mkdir()
        (programs / "pontoon").symlink_to(client_binary().absolute())

        # ssh ignores $HOME, and would read the settings of this computer's user.
        config = home / "ssh_config"
        config.write_text(SSH_CONFIG.format(address=server.address, key=server.image / "key"))
        ssh = shlex.join([str(shutil.which("ssh")), "-F", str(config)])
        (programs / "ssh").write_text(f'#!/bin/sh\nexec {ssh} "$@"\n')
        (programs / "ssh").chmod(0o755)

    def sh(self, script: str) -> str:
        """Runs a script in the project's directory, and returns both its output and its errors."""
        environment = [
            f"HOME={self.home}",
            f"PATH={self.home}/bin:{os.environ['PATH']}",
            f"SSL_CERT_FILE={self.authority}",
            f"CURL_CA_BUNDLE={self.authority}",
        ]
        return run(
            *("unshare", "--mount", "env", "-i", "-C", self.project, *environment, "bash", "-ec"),
            f"mount --bind ~/resolv.conf /etc/resolv.conf; exec 2>&1; {script}",
        )


@contextlib.contextmanager
def laptop_for(server: Server, authority: Path) -> Iterator[Laptop]:
    with tempfile.TemporaryDirectory(prefix="laptop-") as home:
        yield Laptop(Path(home), server, authority)
