"""What one command costs its client and the daemon, and whether that outgrows its input."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import statistics
import subprocess
import time
from pathlib import Path
from typing import NamedTuple

from memory import cpu_seconds
from scale import read_bytes
from wide_relay import Relay

# The large input is this many times the small one.
FACTOR = 10
TOLERANCE = 1.2
# Smaller figures are mostly noise, so they count as this much.
FLOORS = {"ms": 20, "client_ms": 20, "daemon_ms": 20, "client_mb": 4, "daemon_mb": 4}
TIMEOUT_SECONDS = 600


class Usage(NamedTuple):
    ms: float
    round_trips: float
    client_ms: float
    daemon_ms: float
    client_mb: float
    # How far the daemon's RSS has risen above its level before the command.
    daemon_mb: float


def measure(
    command: list[str], directory: Path, variables: dict[str, str], daemon: int, relay: Relay
) -> Usage:
    status = f"/proc/{daemon}/status"
    # This resets the peak.
    Path(f"/proc/{daemon}/clear_refs").write_text("5")
    rss, cpu = read_bytes(status, "VmRSS"), cpu_seconds(daemon)
    relay.reset()

    started = time.monotonic()
    # A direct child would inherit this process's peak RSS.
    result = subprocess.run(
        ["time", "--format", r"\n%U %S %M", "timeout", str(TIMEOUT_SECONDS), *command],
        cwd=directory,
        env=variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    seconds = time.monotonic() - started
    errors, _, figures = result.stderr.rstrip().rpartition("\n")
    if result.returncode:
        raise RuntimeError(errors.strip())

    user, system, kilobytes = map(float, figures.split())
    return Usage(
        ms=seconds * 1e3,
        round_trips=relay.round_trips,
        client_ms=(user + system) * 1e3,
        daemon_ms=(cpu_seconds(daemon) - cpu) * 1e3,
        client_mb=kilobytes / 1024,
        daemon_mb=max(0, read_bytes(status, "VmHWM") - rss) / 2**20,
    )


def median(runs: list[Usage]) -> Usage:
    return Usage(*map(statistics.median, zip(*runs, strict=True)))


def outgrown(small: Usage, large: Usage) -> list[str]:
    """The figures that have grown faster than the input."""
    limits = {name: max(getattr(small, name), floor) for name, floor in FLOORS.items()}
    return [name for name in limits if getattr(large, name) > limits[name] * FACTOR * TOLERANCE]


def describe(usage: Usage) -> str:
    trips = f"{usage.round_trips:,.0f} round trips; " if usage.round_trips else ""
    client = f"client {usage.client_ms:,.0f} ms of CPU, {usage.client_mb:,.0f} MB"
    daemon = f"daemon {usage.daemon_ms:,.0f} ms of CPU, {usage.daemon_mb:,.0f} MB more"
    return f"{usage.ms:,.0f} ms ({trips}{client}; {daemon})"
