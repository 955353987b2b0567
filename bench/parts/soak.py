"""Deploys to a small cluster for hours, and prints how much its memory and store grow each hour."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import argparse
import collections
import http.client
import os
import shutil
import signal
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from cluster import IMAGE, Cluster
from memory import cpu_seconds, memory_mb
from publishing import ISOLATED

STACKS = ("shop", "blog")
# One round. Its length is odd, so each stack gets every step.
STEPS = ("build", "set", "build", "fail", "build", "build", "rollback", "build", "backup")
HOUR = 3600
# The allocator frees memory in bursts, so an hour's result is the median of its last five minutes.
WINDOW = 300
# The most that a figure may grow in any full hour after the first.
MAX_GROWTH = 0.1
BROKEN = "this migration is broken"
DOCKERFILE = f"""FROM {IMAGE}
COPY index.html migrate /
RUN busybox head -c 100000 /dev/urandom >/bundle
EXPOSE 8000
STOPSIGNAL SIGKILL
CMD ["busybox", "httpd", "-f", "-p", "8000", "-h", "/"]
"""


@dataclass
class Sample:
    seconds: float
    figures: dict[str, float]
    keys_by_kind: collections.Counter[str]


class Soak:
    """A manager and a worker. With only one manager, no election can reset the leader's memory."""

    def __init__(self, cluster: Cluster, scratch: Path) -> None:
        self.cluster = cluster
        self.scratch = scratch
        self.manager, worker = cluster.names
        self.daemons = {"manager": cluster.daemon(self.manager), "worker": cluster.daemon(worker)}

    def pontoon(self, *arguments: str) -> None:
        self.cluster.on(self.manager, *arguments)

    def set_up(self) -> None:
        self.cluster.load_image()
        self.deploy("shop", "true", "--host", "shop.test", "--volume", "data:/data")
        self.deploy("blog", "true", "--host", "blog.test", "--replicas", "2")
        self.pontoon("backup", "setup", str(self.scratch / "backups"))

    def deploy(self, stack: str, migration: str, *options: str) -> None:
        project = self.scratch / stack
        project.mkdir(exist_ok=True)
        (project / "Dockerfile").write_text(DOCKERFILE)
        (project / "index.html").write_text(str(time.time_ns()))
        (project / "migrate").write_text(migration)
        self.pontoon("deploy", str(project), "--pre-deploy", "sh /migrate", *options)

    def deploy_broken(self, stack: str) -> None:
        try:
            self.deploy(stack, f"echo {BROKEN}; exit 1")
        except RuntimeError as error:
            if BROKEN not in str(error):
                raise
        else:
            raise RuntimeError("a deploy with a broken migration succeeded")

    def run_step(self, step: str, stack: str) -> None:
        match step:
            case "build":
                self.deploy(stack, "[ ! -d /data ] || busybox date >>/data/migrations")
            case "set":
                self.pontoon("env", "set", "--stack", stack, f"CHANGED={time.time_ns()}")
            case "fail":
                self.deploy_broken(stack)
            case "rollback":
                self.pontoon("rollback", stack)
            case "backup":
                self.pontoon("backup", "now")

    def sample(self, seconds: float) -> Sample:
        counts = self.cluster.api(self.manager, "GET", "/pontoon/v1/debug/counts")
        keys = collections.Counter[str](counts["storeKeys"])
        figures = {
            f"{role} MB": memory_mb(pid, ("Anonymous",))[0] for role, pid in self.daemons.items()
        }
        return Sample(seconds, {**figures, "store keys": keys.total()}, keys)

    def run(self, duration: float, interval: float) -> tuple[list[Sample], int]:
        """Returns the samples, and the number of steps that failed unexpectedly."""
        started = time.monotonic()
        samples = [self.sample(0)]
        failures = 0
        number = 0
        while (step_started := time.monotonic()) < started + duration:
            step = STEPS[number % len(STEPS)]
            try:
                self.run_step(step, STACKS[number % len(STACKS)])
                samples.append(self.sample(time.monotonic() - started))
                result = ", ".join(f"{k} {v:.1f}" for k, v in samples[-1].figures.items())
            except (RuntimeError, OSError, http.client.HTTPException) as error:
                failures += 1
                result = f"FAILED: {error}"
            number += 1
            print(f"{(step_started - started) / 60:6.1f} min  {step:8}  {result}", flush=True)
            for role, pid in self.daemons.items():
                if not Path(f"/proc/{pid}").exists():
                    sys.exit(f"The {role}'s daemon exited.")
            time.sleep(max(0, step_started + interval - time.monotonic()))

        cores = sum(map(cpu_seconds, self.daemons.values())) / (time.monotonic() - started)
        print(f"\n{failures} of {number} steps failed. The daemons used {cores:.0%} of a core.")
        return samples, failures


def level_at(samples: list[Sample], seconds: float) -> Sample:
    """The medians of the last samples up to this time."""
    earlier = [sample for sample in samples if sample.seconds <= seconds]
    last = earlier[-1]
    window = [sample.figures for sample in earlier if sample.seconds >= last.seconds - WINDOW]
    medians = {name: statistics.median(each[name] for each in window) for name in last.figures}
    return Sample(seconds, medians, last.keys_by_kind)


def report(samples: list[Sample], duration: int) -> list[str]:
    """Prints each hour's growth, and returns the figures that did not level off."""
    growing = set()
    for start in range(0, duration, HOUR):
        end = min(start + HOUR, duration)
        before = level_at(samples, start)
        after = level_at(samples, end)
        print(f"Minutes {start // 60} to {end // 60}:")
        for name, old in before.figures.items():
            new = after.figures[name]
            print(f"  {name:12}{old:8.1f} -> {new:8.1f}  ({new - old:+.1f}, {new / old - 1:+.0%})")
            if start > 0 and end - start == HOUR and new > old * (1 + MAX_GROWTH):
                growing.add(name)
        for kind, count in (after.keys_by_kind - before.keys_by_kind).most_common(5):
            print(f"    {count:+6} {kind}")
    return sorted(growing)


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench/soak", description=__doc__)
    parser.add_argument("program", type=Path, help="the pontoon binary")
    parser.add_argument("--minutes", type=int, default=120, help="how long to run [default: 120]")
    parser.add_argument("--interval", type=float, default=20, help="seconds per step [default: 20]")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("run this as root, which namespaces and cgroups require")
    if not options.program.is_file():
        parser.error(f"there is no file {options.program}")
    if not options.isolated:
        os.execvp(ISOLATED[0], [*ISOLATED, sys.executable, "-B", *sys.argv, "--isolated"])

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    duration = options.minutes * 60
    with tempfile.TemporaryDirectory(prefix="pontoon-soak-") as scratch:
        options.scratch = options.bin = Path(scratch)
        # Run a copy, so that you can rebuild in the meantime.
        shutil.copy(options.program, options.bin / "pontoon")
        with Cluster(options, 1, workers=1, environment={"RESTIC_PASSWORD": "soak"}) as cluster:
            soak = Soak(cluster, options.scratch)
            soak.set_up()
            samples, failures = soak.run(duration, options.interval)
            growing = report(samples, duration)
    if growing:
        sys.exit(f"Still growing after the first hour: {', '.join(growing)}.")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
