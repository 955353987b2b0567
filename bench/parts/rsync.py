"""Copies a directory with rsync over SSH, to an sshd of its own on the loopback interface."""

import contextlib
import shlex
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

PROGRAMS = ("rsync", "ssh", "ssh-keygen", "sshd")
START_SECONDS = 10
# sshd needs /run/sshd, which only its service creates.
WITH_OWN_RUN = 'mount -t tmpfs -o mode=755 tmpfs /run && mkdir /run/sshd && exec "$@"'


def as_options(**settings: object) -> list[str]:
    return [f"-o{name}={value}" for name, value in settings.items()]


def wait_until_listening(port: int) -> None:
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return
        time.sleep(0.05)
    raise TimeoutError("sshd has not started")


@contextlib.contextmanager
def ssh_server(directory: Path) -> Iterator[list[str]]:
    """Yields the `ssh` command that logs in with a new key. The ciphers are the defaults."""
    directory.mkdir()
    key = directory / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    known_hosts = directory / "known_hosts"
    known_hosts.write_text(f"* {key.with_suffix('.pub').read_text()}")
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]

    server = as_options(
        ListenAddress=f"127.0.0.1:{port}",
        HostKey=key,
        AuthorizedKeysFile=key.with_suffix(".pub"),
        AuthenticationMethods="publickey",
        StrictModes="no",
        PidFile="none",
    )
    client = as_options(
        Port=port, IdentityFile=key, UserKnownHostsFile=known_hosts, BatchMode="yes"
    )
    sshd = [str(shutil.which("sshd")), "-D", "-f", "/dev/null", *server]
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", WITH_OWN_RUN, "sh", *sshd]) as process:
        try:
            wait_until_listening(port)
            yield ["ssh", "-F", "/dev/null", *client]
        finally:
            process.terminate()
            shutil.rmtree(directory)


def command(ssh: list[str], source: Path, target: Path) -> list[str]:
    programs = [f"--rsh={shlex.join(ssh)}", f"--rsync-path={shutil.which('rsync')}"]
    return ["rsync", "--archive", *programs, f"{source}/", f"127.0.0.1:{target}"]
