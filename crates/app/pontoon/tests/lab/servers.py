"""Gives each scenario the servers that it needs, with Pontoon or without."""

import time
from pathlib import Path

from machines import ArmServer, Failure, Kernel, OpenRcServer, Server, UnprivilegedServer, boot, run

REPOSITORY = Path(__file__).resolve().parents[5]
#: The directory that the servers see as /lab.
SHARE = Path("share")


class Skipped(Exception):
    """The scenario lacks something."""


def check(holds: object, failure: str) -> None:
    if not holds:
        raise Failure(failure)


def check_equal(what: str, found: object, expected: object) -> None:
    check(found == expected, f"{what}: {found!r}, and not {expected!r}")


def say(text: str) -> None:
    print(f"{time.strftime('%T')}  {text}", flush=True)


def has_binary(server: Server, path: str) -> bool:
    """Whether this binary is installed. Emulated machines read slowly, so it compares only the
    size and the beginning, which has the id of the build."""
    installed = "/usr/local/bin/pontoon"
    same_size = f"test $(stat -c %s {path}) = $(stat -c %s {installed})"
    return server.succeeds(f"{same_size} && cmp -n 4096 {path} {installed}")


class Lab:
    """The servers. Booting takes long, so a scenario gets those that the last one has left."""

    def __init__(self, directory: Path, tools: Path, kernel: Kernel) -> None:
        self.directory = directory
        self.tools = tools
        self.kernel = kernel
        self.servers = [Server(directory, number, kernel) for number in (1, 2, 3)]
        self.arm = ArmServer(directory)
        self.unprivileged = UnprivilegedServer(directory)
        self.openrc = OpenRcServer(directory)
        #: Like the first three, for a worker next to three managers.
        self.fourth = Server(directory, 7, kernel)
        #: Every server, in the order of their numbers.
        self.all = [*self.servers, self.arm, self.unprivileged, self.openrc, self.fourth]

    def running(self) -> list[Server]:
        return [server for server in self.all if server.pid()]

    def share(self, program: Path, name: str) -> None:
        """Gives the servers a binary as /lab/NAME, without its symbols."""
        run("strip", "-o", SHARE / f"{name}.new", program)
        (SHARE / f"{name}.new").replace(SHARE / name)

    def tool(self, path: str) -> Path:
        if not (self.tools / path).exists():
            raise Skipped(f"{self.tools / path} is missing: run `cargo xtask setup`")
        return self.tools / path

    def require_kernel(self) -> None:
        if self.kernel == Kernel.SHARED:
            raise Skipped("it needs a kernel of its own")

    def up(self, count: int) -> list[Server]:
        """Boots the first servers, as far as they are off."""
        servers = self.servers[:count]
        boot([server for server in servers if not server.pid()])
        return servers

    def down(self) -> None:
        """Cuts the power of all servers, and removes their disks."""
        for server in self.all:
            server.cut()
            server.disk.unlink(missing_ok=True)

    def fresh(self, server: Server) -> Server:
        """Boots this server with a new disk, and turns off the others."""
        self.down()
        boot([server])
        return server

    def bare(self, count: int) -> list[Server]:
        """Servers without Pontoon."""
        if self.running() not in ([], self.servers[:1]):
            self.down()
        servers = self.up(count)
        for server in servers:
            server.sh("if command -v pontoon; then pontoon uninstall --purge --force; fi")
        return servers

    def installed(self) -> Server:
        """A server that is a cluster of its own."""
        server = self.servers[0]
        if self.running() != [server] or not has_binary(server, "/lab/pontoon"):
            self.bare(1)
            server.sh("/lab/pontoon install")
            say("installed")
        return server
