"""The CPU usage of other processes during a measurement. This run's processes are in their own cgroups, so their part
can be subtracted."""

import contextlib
import glob
import os
import pathlib
import threading
import time

CPUACCT = pathlib.Path("/sys/fs/cgroup/cpuacct")
V2 = pathlib.Path("/sys/fs/cgroup")
# Cgroups that the machines of this run and the container example create.
PATTERNS = ("*-bench-*", "start-latency-*")


def busy():
    """The computer's CPU time that was not idle, in seconds."""
    fields = [int(word) for word in open("/proc/stat").readline().split()[1:]]
    return (sum(fields[:8]) - fields[3] - fields[4]) / os.sysconf("SC_CLK_TCK")


def wait_until_quiet(timeout):
    """Waits until the computer uses less than a tenth of its cores for some seconds, but at most `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        before = busy()
        time.sleep(4)
        if (busy() - before) / 4 / os.cpu_count() < 0.1:
            return


class Cgroup:
    """A cgroup with this process and its children."""

    def __init__(self):
        self.parent = CPUACCT if CPUACCT.is_dir() else V2
        self.path = self.parent / f"bench-{os.getpid()}"

    def __enter__(self):
        self.path.mkdir()
        (self.path / "cgroup.procs").write_text(str(os.getpid()))
        return self

    def __exit__(self, *_):
        (self.parent / "cgroup.procs").write_text(str(os.getpid()))
        for _ in range(50):
            try:
                return self.path.rmdir()
            except OSError:  # A killed process has not exited yet.
                time.sleep(0.1)
        print(f"could not remove the cgroup {self.path}")

    def cpu_seconds(self):
        """The CPU time of this run, by cgroup."""
        seconds = {}
        for path in [str(self.path), *(p for name in PATTERNS for p in glob.glob(f"{self.parent}/{name}"))]:
            with contextlib.suppress(OSError):  # It was removed after the listing.
                if self.parent == CPUACCT:
                    seconds[path] = int(open(f"{path}/cpuacct.usage").read()) / 1e9
                else:
                    seconds[path] = int(open(f"{path}/cpu.stat").read().split()[1]) / 1e6
        return seconds


class CpuOfOthers:
    """A context manager that measures the CPU usage of other processes: `share` is their part of all cores in %."""

    def __init__(self, group):
        self.group, self.last, self.share = group, {}, None
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.sample, daemon=True)

    def __enter__(self):
        self.first = self.group.cpu_seconds()
        self.started_at, self.busy = time.monotonic(), busy()
        self.thread.start()
        return self

    def sample(self):
        """Reads the CPU time repeatedly, because a cgroup's is lost when the cgroup is removed."""
        while not self.stopped.wait(0.5):
            self.last.update(self.group.cpu_seconds())

    def __exit__(self, *_):
        self.stopped.set()
        self.thread.join()
        self.last.update(self.group.cpu_seconds())
        own = sum(self.last.values()) - sum(self.first.values())
        core_seconds = (time.monotonic() - self.started_at) * os.cpu_count()
        self.share = max(0.0, busy() - self.busy - own) / core_seconds * 100
