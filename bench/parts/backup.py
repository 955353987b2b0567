"""Backs up and restores large files and small ones, beside restic, with repositories on the disk.

`bench/run backup` runs this. `python3 bench/parts/backup.py PROGRAM` runs it without a build:
PROGRAM is `pontoon`, or the example `restic_job` of the crate `pontoon-restic`.
"""

# Each job runs once, with the repository on the same disk as the data. Memory is the process's peak
# RSS.

import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, NamedTuple

PASSWORD = "benchmark"
LARGE_FILES, LARGE_MIB = 4, 256
SMALL_FILES, FILES_PER_DIRECTORY = 100_000, 500
# Pontoon reads a file again whose times were younger than a minute at the last backup.
SETTLE_SECONDS = 61


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    peak_mb: float


def wait(process: subprocess.Popen[bytes], started: float) -> Cost:
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, process.args)
    cpu_seconds = usage.ru_utime + usage.ru_stime
    return Cost(time.monotonic() - started, cpu_seconds, usage.ru_maxrss * 1024 / 1e6)


class Pontoon:
    """Talks to the child process as crates/node/restic/src/client.rs does."""

    def __init__(self, program: Path, home: Path) -> None:
        self.program, self.home, self.snapshot = program, home, ""
        home.mkdir()
        self.run("Init")

    def run(self, task: object) -> Cost:
        repository = {"target": str(self.home / "repository"), "password": PASSWORD}
        settings = {"cache": str(self.home / "cache")}
        job = {"repository": repository, "settings": settings, "task": task}
        ours, theirs = socket.socketpair()
        started = time.monotonic()
        with theirs:
            name, stdin = "pontoon-restic", theirs.fileno()
            process = subprocess.Popen([name], executable=self.program, stdin=stdin)

        with ours, ours.makefile() as events:
            ours.sendall(json.dumps(job).encode() + b"\n")
            for event in map(json.loads, events):
                if event in ("Pause", "Resume"):
                    ours.sendall(b"true\n")
                elif "Err" in event.get("Done", {}):
                    raise RuntimeError(event["Done"]["Err"]["message"])
                elif "snapshot" in event.get("Done", {}).get("Ok", {}):
                    self.snapshot = event["Done"]["Ok"]["snapshot"]["id"]
        return wait(process, started)

    def back_up(self, source: Path) -> Cost:
        sources = [{"directory": str(source), "path": "/data"}]
        backup = {"host": "bench", "tags": [], "sources": sources}
        return self.run({"Backup": {"backup": backup, "pauses": False}})

    def restore(self, destination: Path) -> Cost:
        restore = {"snapshot": self.snapshot, "path": "/data", "destination": str(destination)}
        return self.run({"Restore": restore})


class Restic:
    def __init__(self, home: Path) -> None:
        self.home = home
        self.run("init")

    def run(self, *arguments: str | Path) -> Cost:
        places = ["--repo", str(self.home / "repository"), "--cache-dir", str(self.home / "cache")]
        command = ["restic", "--quiet", *places, *map(str, arguments)]
        environment = {**os.environ, "RESTIC_PASSWORD": PASSWORD}
        started = time.monotonic()
        return wait(subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL), started)

    def back_up(self, source: Path) -> Cost:
        return self.run("backup", source)

    def restore(self, destination: Path) -> Cost:
        cost = self.run("restore", "latest", "--target", destination)
        # Pontoon's restore includes this.
        started = time.monotonic()
        subprocess.run(["sync", "--file-system", destination], check=True)
        return cost._replace(seconds=cost.seconds + time.monotonic() - started)


def content(generator: random.Random, size: int) -> bytes:
    """Bytes that compress to about half."""
    return generator.randbytes(size // 2).hex().encode()


def make_large(source: Path, generator: random.Random) -> Callable[[], None]:
    """Writes the files, and returns a function that changes a few pages of one."""
    source.mkdir()
    for number in range(LARGE_FILES):
        with (source / str(number)).open("wb") as file:
            for _ in range(LARGE_MIB // 2):
                file.write(generator.randbytes(1 << 20) + content(generator, 1 << 20))

    def change() -> None:
        with (source / "0").open("r+b") as file:
            for _ in range(10):
                file.seek(generator.randrange((LARGE_MIB - 1) << 20))
                file.write(generator.randbytes(8192))

    return change


def make_small(source: Path, generator: random.Random) -> Callable[[], None]:
    """Writes the files, and returns a function that changes one in a hundred."""

    def write(step: int) -> None:
        for number in range(0, SMALL_FILES, step):
            directory = source / str(number // FILES_PER_DIRECTORY)
            directory.mkdir(parents=True, exist_ok=True)
            (directory / str(number)).write_bytes(content(generator, generator.randrange(4096)))

    write(1)
    return lambda: write(100)


def run(
    program: Path, scratch: Path, has_peer: bool, watch: Callable[[], AbstractContextManager[Any]]
) -> Iterator[tuple[str, list[tuple[Cost, Any]]]]:
    """Yields each measurement's name, with Pontoon's cost and restic's, and what `watch` saw."""
    generator = random.Random(1)
    sets = [
        (f"{LARGE_FILES} files of {LARGE_MIB} MiB", scratch / "large", make_large),
        (f"{SMALL_FILES:,} small files", scratch / "small", make_small),
    ]
    changes = [make(source, generator) for _, source, make in sets]
    time.sleep(SETTLE_SECONDS)

    for (name, source, _), change in zip(sets, changes, strict=True):
        work = scratch / "work"
        work.mkdir()
        tools: list[Pontoon | Restic] = [Pontoon(program, work / "pontoon")]
        tools += [Restic(work / "restic")] if has_peer else []
        for step in ("first backup", "incremental backup", "restore"):
            if step == "incremental backup":
                change()
            costs = []
            for tool in tools:
                subprocess.run(["sync", "--file-system", scratch], check=True)
                with watch() as seen:
                    is_restore = step == "restore"
                    cost = tool.restore(tool.home / "out") if is_restore else tool.back_up(source)
                costs.append((cost, seen))
            yield f"{name}: {step}", costs
        shutil.rmtree(work)
        shutil.rmtree(source)


def measure(options: Namespace, rows: Any, group: Any) -> None:  # noqa: ANN401
    # Only `bench/run` has a cgroup of its own.
    watch = sys.modules["load"].CpuOfOthers
    has_peer = not options.no_peers and shutil.which("restic") is not None
    program = options.bin / "pontoon"
    for name, costs in run(program, options.scratch, has_peer, lambda: watch(group)):
        times = [(cost.seconds, f"{cost.seconds:.2f} s", others) for cost, others in costs]
        peaks = [(cost.peak_mb, f"{cost.peak_mb:.0f} MB", others) for cost, others in costs]
        rows.add(name, times[0], "restic", times[1] if has_peer else None)
        rows.add(f"{name}, peak RSS", peaks[0], "restic", peaks[1] if has_peer else None)


def main() -> None:
    if len(sys.argv) != 2 or not shutil.which("restic"):
        sys.exit("usage: python3 bench/parts/backup.py PROGRAM, with restic in the PATH")
    with tempfile.TemporaryDirectory(prefix="pontoon-bench-") as scratch:
        for name, costs in run(Path(sys.argv[1]).resolve(), Path(scratch), True, nullcontext):
            ours, peer = (cost for cost, _ in costs)
            cells = ["{:.2f} s, CPU {:.2f} s, {:.0f} MB".format(*cost) for cost in (ours, peer)]
            ratio = peer.seconds / ours.seconds
            print(f"{name} | Pontoon {cells[0]} | restic {cells[1]} | {ratio:.2f}", flush=True)


if __name__ == "__main__":
    main()
