"""The lab's machines: boots them, runs commands on them, and cuts their power."""

import contextlib
import fcntl
import http.client
import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from functools import cache
from pathlib import Path
from typing import Any, TypeVar

T = TypeVar("T")

#: This computer's address on the servers' network, and their gateway and name server.
HOST = "192.0.2.254"
#: How long a command or a condition may take, in seconds. Emulated servers are slow.
TIMEOUT = 900
POLL_INTERVAL = 2
#: How long the kernel may take to start under KVM, in seconds.
KVM_TRIAL = 8
MEMORY_MIB = 1024
DAY = 24 * 60 * 60
#: All but the first line only save an emulated machine time. On a busy host, the timer misses
#: ticks while the kernel checks it, and the kernel would panic.
KERNEL_OPTIONS = (
    "root=/dev/vda ro console=ttyS0 systemd.default_timeout_start_sec=600 no_timer_check "
    "quiet mitigations=off init_on_alloc=0 cryptomgr.notests lsm=landlock,yama,apparmor "
    "modprobe.blacklist=ata_piix,ata_generic,floppy,i2c_piix4,pcspkr,psmouse,evdev,button"
)


class Kernel(Enum):
    """What a server boots."""

    DEBIAN = auto()
    #: User-Mode Linux, which runs programs at the computer's speed, and has no modules.
    UML = auto()
    #: This computer's, in namespaces.
    SHARED = auto()


class Failure(Exception):
    """A command or a check has failed."""


def run(*command: str | Path, stdin: str = "", timeout: float = TIMEOUT) -> str:
    """Runs a command on this computer, and returns its output."""
    try:
        result = subprocess.run(
            command, input=stdin, capture_output=True, text=True, errors="replace", timeout=timeout
        )
    except subprocess.TimeoutExpired as error:
        raise Failure(f"{command[-1]}: no result in {timeout} s") from error
    if result.returncode:
        output = (result.stdout + result.stderr).strip()
        raise Failure(f"{command[-1]}: exit status {result.returncode}\n{output}")
    return result.stdout.strip()


def until(what: str, attempt: Callable[[], T | None], timeout: float = TIMEOUT) -> T:
    """Repeats an attempt until it neither fails nor returns a false value."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            if result := attempt():
                return result
            last = repr(result)
        except (Failure, OSError, http.client.HTTPException) as error:
            last = str(error)
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting until {what}; the last result: {last}")
        time.sleep(POLL_INTERVAL)


def foreign_program(root: Path, path: str) -> list[str]:
    """The command for a program that was unpacked below `root` with its own glibc."""
    libraries = root / "usr/lib/x86_64-linux-gnu"
    loader = libraries / "ld-linux-x86-64.so.2"
    return [str(loader), "--library-path", str(libraries), str(root / path)]


def qemu(lab: Path) -> list[str]:
    root = lab / "qemu/root"
    return [
        *foreign_program(root, "usr/bin/qemu-system-x86_64"),
        *("-L", f"{root}/usr/share/qemu", "-L", f"{root}/usr/share/seabios"),
        *("-nodefaults", "-display", "none"),
    ]


@cache
def has_kvm(lab: Path) -> bool:
    """Whether KVM runs Debian's kernel. Some virtual machines have a /dev/kvm that does not."""
    if not os.access("/dev/kvm", os.W_OK):
        return False
    # Without a disk the kernel panics at the end of its start, which ends QEMU.
    options = ["-accel", "kvm", "-cpu", "host", "-m", "256", "-no-reboot", "-serial", "stdio"]
    options += ["-kernel", f"{lab}/qemu/vmlinuz", "-append", "console=ttyS0 panic=-1"]
    try:
        console = run(*qemu(lab), *options, timeout=KVM_TRIAL)
    except Failure:
        return False
    return "Unable to mount root" in console


def accelerator(lab: Path) -> list[str]:
    if has_kvm(lab):
        return ["-accel", "kvm", "-cpu", "host"]
    # Emulated vector instructions are slower than plain ones, and this CPU has few.
    return ["-accel", "tcg", "-cpu", "Westmere"]


def command_line(pid: int) -> bytes:
    """A process has none for a moment while it executes a program, and none after its end."""
    process = Path(f"/proc/{pid}")
    for _ in range(500):
        has_ended = (process / "stat").read_text().rpartition(") ")[2][0] in "ZX"
        if (words := (process / "cmdline").read_bytes()) or has_ended:
            break
        time.sleep(0.01)
    return words


class SocketConnection(http.client.HTTPConnection):
    """HTTP over the Unix socket at the path `host`."""

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self.host)


class Server:
    """A Debian server. Its files are in the current directory, which keeps socket paths short."""

    #: The ID that its root user has on this computer, if it boots in namespaces.
    root_id = 0

    def __init__(self, lab: Path, number: int, kernel: Kernel) -> None:
        self.lab = lab
        #: What `image` has made for it.
        self.image = lab / "server"
        self.kernel = kernel
        self.number = number
        self.name = f"server{number}"
        self.address = f"192.0.2.{number}"
        self.mac = f"52:54:00:00:00:0{number}"
        self.disk = Path(f"{self.name}.disk").absolute()
        #: The server has this disk if the file exists when it boots.
        self.second_disk = Path(f"{self.name}.second-disk").absolute()
        self.console = Path(f"{self.name}.console").absolute()

    def pid(self) -> int | None:
        """The id of the process that runs it, if it is on."""
        with contextlib.suppress(OSError, ValueError):
            pid = int(Path(f"{self.name}.pid").read_text())
            # The id may be that of another process by now.
            if bytes(self.disk) in command_line(pid):
                return pid
        return None

    def power_on(self, days_ahead: int = 0) -> None:
        """Starts the machine with the disk that it had, or with a new one."""
        if self.pid():
            return
        if not self.disk.exists():
            self.console.unlink(missing_ok=True)
            run("cp", "--sparse=always", "--reflink=auto", self.image / "disk", self.disk)
        match self.kernel:
            case Kernel.DEBIAN:
                self.start_qemu(days_ahead)
            case Kernel.UML:
                self.start_uml()
            case Kernel.SHARED:
                script = Path(__file__).with_name("in-namespaces")
                self.start(script, self.disk, self.name, self.mac, str(self.root_id))

    def disks(self) -> list[Path]:
        return [disk for disk in (self.disk, self.second_disk) if disk.exists()]

    def start(self, *command: str | Path) -> None:
        with self.console.open("a") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        Path(f"{self.name}.pid").write_text(str(process.pid))

    def start_uml(self) -> None:
        # The processes of a kernel that was cut can outlast the one that has started them.
        for disk in self.disks():
            with disk.open("r+b") as file:
                fcntl.lockf(file, fcntl.LOCK_EX)

        # The kernel cannot write its console to a file, and a PID namespace ends all its processes.
        self.start(
            *("unshare", "--pid", "--fork", "--kill-child", "sh", "-c", '"$@" | cat', "uml"),
            *(
                self.lab / "uml/linux",
                f"mem={MEMORY_MIB}M",
                *(f"ubd{number}={disk}" for number, disk in enumerate(self.disks())),
                "root=/dev/ubda",
                "rw",
            ),
            *(
                f"vec0:transport=tap,ifname={self.tap()},mac={self.mac}",
                f"hostfs={Path.cwd()}/share",
            ),
            *(
                "uml_dir=uml",
                f"umid={self.name}-{time.time_ns() % 10**9}",
                "con=null",
                "ssl=null",
                "ssl0=null,fd:1",
            ),
            *("console=ttyS0", "quiet", f"systemd.hostname={self.name}"),
        )

    def tap(self) -> str:
        tap = f"tap{self.number}"
        if not any(name == tap for _, name in socket.if_nameindex()):
            run("ip", "tuntap", "add", tap, "mode", "tap")
        run("ip", "link", "set", tap, "master", "lab", "up")
        return tap

    def machine(self) -> list[str]:
        """The beginning of QEMU's command: the processor and the kernel."""
        return [
            *qemu(self.lab),
            *accelerator(self.lab),
            *("-kernel", f"{self.image}/vmlinuz", "-initrd", f"{self.image}/initrd"),
            *("-append", f"{KERNEL_OPTIONS} systemd.hostname={self.name}"),
        ]

    def start_qemu(self, days_ahead: int) -> None:
        tap = self.tap()
        clock = time.strftime("%FT%T", time.gmtime(time.time() + days_ahead * DAY))
        # A power cut still loses the guest's own cache, as long as this computer stays up.
        drives = [("-drive", f"file={it},format=raw,if=virtio,cache=unsafe") for it in self.disks()]
        run(
            *self.machine(),
            *("-m", str(MEMORY_MIB), "-daemonize", "-pidfile", f"{self.name}.pid"),
            *("-rtc", f"base={clock}"),
            *("-chardev", f"file,id=console,path={self.console},append=on"),
            *("-serial", "chardev:console", "-device", "virtio-rng-pci"),
            *(word for drive in drives for word in drive),
            *("-virtfs", "local,path=share,mount_tag=lab,security_model=none,readonly=on"),
            *("-netdev", f"tap,id=lab,ifname={tap},script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=lab,mac={self.mac},romfile="),
        )

    def wait(self) -> None:
        """Waits until it has booted."""
        until(f"{self.name} answers; see {self.console}", lambda: not self.pid() or self.connect())
        if not self.pid():
            raise Failure(f"{self.name} has not booted; see {self.console}")
        self.wait_for_services()
        self.mount_share()

    def wait_for_services(self) -> None:
        self.sh("systemctl is-system-running --wait || true")

    def start_reboot(self) -> None:
        self.sh("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms reboot")

    def mount_share(self) -> None:
        """Mounts /lab. The server caches its files, so mount it again after one has changed."""
        self.sh(
            """
            test -e /run/hierarchies && exit
            mkdir -p /lab
            ! mountpoint -q /lab || umount --lazy /lab
            grep -q hostfs /proc/filesystems && exec mount -t hostfs -o ro lab /lab
            mount -t 9p -o ro,trans=virtio,msize=512000,cache=loose lab /lab
            """
        )

    def cut(self) -> None:
        """Cuts its power: what it has not written to its disk is lost."""
        if pid := self.pid():
            # QEMU ends at once, and the guest does not notice.
            is_uml = Path(f"/proc/{pid}/comm").read_text() == "unshare\n"
            os.kill(pid, signal.SIGKILL if is_uml else signal.SIGTERM)
            until(f"{self.name} is off", lambda: not self.pid())
        self.hang_up()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Stops the machine, which later goes on as if nothing had happened."""
        processes = [self.pid() or 0]
        for pid in processes:
            processes += map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())
            if Path(f"/proc/{pid}/comm").read_text() == "linux\n":
                processes = [pid]
                break

        os.kill(processes[0], signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(processes[0], signal.SIGCONT)

    def power_off(self) -> None:
        """Shuts it down in order."""
        self.sh("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms poweroff")
        until(f"{self.name} is off", lambda: not self.pid())
        self.hang_up()

    def reboot(self) -> None:
        if self.kernel == Kernel.UML:
            # It cannot open its network device again.
            self.power_off()
            return boot([self])

        boot_id = "cat /proc/sys/kernel/random/boot_id"
        before = self.sh(boot_id)
        self.start_reboot()

        def has_rebooted() -> bool:
            self.hang_up()
            return self.sh(boot_id) != before

        until(f"{self.name} has rebooted", has_rebooted)
        self.wait()

    def ssh(self, *options: str) -> list[str]:
        settings = [
            "BatchMode=yes",
            "ConnectTimeout=60",
            f"ControlPath={self.name}.ssh",
            "KexAlgorithms=curve25519-sha256",
            "LogLevel=ERROR",
            "ServerAliveCountMax=20",
            "ServerAliveInterval=15",
            "StreamLocalBindUnlink=yes",
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
        ]
        login = ["-F", "none", "-i", f"{self.image}/key", *options, f"root@{self.address}"]
        return ["ssh", *(f"-o{setting}" for setting in settings), *login]

    def connect(self) -> bool:
        """Opens the connection that commands and requests to the daemon's socket share."""
        self.hang_up()
        master = self.ssh("-MNf", "-L", f"./{self.name}.api:/run/pontoon/pontoon.sock")
        quiet = subprocess.DEVNULL
        return subprocess.call(master, stdin=quiet, stdout=quiet, stderr=quiet) == 0

    def hang_up(self) -> None:
        with contextlib.suppress(Failure):
            run(*self.ssh("-O", "exit"))
        Path(f"{self.name}.ssh").unlink(missing_ok=True)

    def sh(self, script: str, stdin: str = "") -> str:
        """Runs a script as root, up to the first command that fails, and returns its output."""
        return run(*self.ssh(), f"set -eo pipefail; {script}", stdin=stdin)

    def refusal(self, script: str) -> str:
        """Runs a script that must fail, and returns what it has printed."""
        return self.sh(f"if {{ {script}; }} 2>&1; then echo it succeeded; exit 1; fi")

    def succeeds(self, script: str) -> bool:
        return self.sh(f"if {{ {script}; }} &> /dev/null; then echo yes; fi") == "yes"

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Sends a request to the Kubernetes API on the daemon's socket."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Host": "localhost", "Content-Type": kind}
        connection = SocketConnection(f"{self.name}.api", timeout=TIMEOUT)
        with contextlib.closing(connection):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise Failure(f"{method} {path}: {response.status} {text}")
        return json.loads(text) if "json" in response.getheader("Content-Type", "") else text

    def get(self, path: str) -> Any:
        return self.request("GET", path)


class ArmServer(Server):
    """Server 4, which is always emulated. It has little more than systemd and sshd."""

    def __init__(self, lab: Path) -> None:
        super().__init__(lab, 4, Kernel.DEBIAN)
        self.image = lab / "arm64"
        #: The kernel that it boots next, by the size of its pages: `4k` or `16k`.
        self.pages = "4k"

    def machine(self) -> list[str]:
        options = KERNEL_OPTIONS.replace("ttyS0", "ttyAMA0")
        return [
            *foreign_program(self.image / "tools", "usr/bin/qemu-system-aarch64"),
            *("-nodefaults", "-display", "none", "-accel", "tcg"),
            # That of a Raspberry Pi 5.
            *("-machine", "virt", "-cpu", "cortex-a76"),
            *("-kernel", f"{self.image}/vmlinuz-{self.pages}"),
            *("-initrd", f"{self.image}/initrd-{self.pages}"),
            *("-append", f"{options} systemd.hostname={self.name}"),
        ]


class UnprivilegedServer(Server):
    """Server 5, which runs in a user namespace, like an unprivileged LXC container."""

    root_id = 100_000

    def __init__(self, lab: Path) -> None:
        super().__init__(lab, 5, Kernel.SHARED)
        self.image = lab / "unprivileged"


class OpenRcServer(Server):
    """Server 6, which has OpenRC instead of systemd. It always boots in namespaces."""

    def __init__(self, lab: Path) -> None:
        super().__init__(lab, 6, Kernel.SHARED)
        self.image = lab / "openrc"

    def wait_for_services(self) -> None:
        until("OpenRC has started the services", lambda: not self.succeeds("pgrep -x openrc"))

    def start_reboot(self) -> None:
        self.sh("busybox reboot -d 1 &> /dev/null < /dev/null &")


def create_network() -> None:
    """Sets up the current network namespace, which must be the lab's own."""
    if not any(name == "lab" for _, name in socket.if_nameindex()):
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "lab", "address", "52:54:00:00:00:fe", "type", "bridge")
        run("ip", "address", "add", f"{HOST}/24", "dev", "lab")
        run("ip", "link", "set", "lab", "up")


def boot(servers: Sequence[Server], days_ahead: int = 0) -> None:
    for server in servers:
        server.power_on(days_ahead)
    for server in servers:
        server.wait()
