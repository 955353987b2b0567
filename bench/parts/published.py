"""The published results, which are files in the repository. Each benchmark has the rows of its
last successful run, whichever build that measured."""

import csv
from dataclasses import asdict, dataclass, fields
from pathlib import Path

import data
import report
from catalog import BENCHMARKS, GROUPS
from report import Row

ROWS, RUNS = "docs/benchmarks.csv", "bench/runs.csv"


@dataclass(frozen=True)
class Run:
    """Where the rows of a benchmark come from."""

    benchmark: str
    date: str
    commit: str
    # How the package was optimized.
    build: str
    # The start of the binary's digest. Two builds of one commit differ.
    sha256: str
    machine: str
    # Those of `bench/run` that are not its defaults.
    options: str
    # Names and versions, such as `crun 1.28, runc 1.4.1`.
    peers: str


class Published:
    def __init__(self, root: Path) -> None:
        self.root = root

    def rows(self) -> list[Row]:
        return report.in_order(data.read(self.root / ROWS), GROUPS)

    def runs(self) -> list[Run]:
        with (self.root / RUNS).open(encoding="utf-8", newline="") as file:
            runs = [Run(**line) for line in csv.DictReader(file)]
        return [run for run in runs if run.benchmark in BENCHMARKS]

    def missing(self) -> list[str]:
        measured = {run.benchmark for run in self.runs()}
        return [name for name in BENCHMARKS if name not in measured]

    def peer_versions(self) -> list[str]:
        peers = {peer for run in self.runs() for peer in run.peers.split(", ") if peer}
        return sorted(peers, key=str.lower)

    def save(self, run: Run, rows: list[Row]) -> None:
        """Replaces the rows of one benchmark."""
        kept = [row for row in self.rows() if row.benchmark != run.benchmark]
        runs = {other.benchmark: other for other in [*self.runs(), run]}

        new_rows, new_runs = self.root / f"{ROWS}.new", self.root / f"{RUNS}.new"
        data.write(new_rows, report.in_order(kept + rows, GROUPS))
        write_runs(new_runs, [runs[name] for name in BENCHMARKS if name in runs])
        # If this is interrupted in between, the benchmark still counts as due, and runs again.
        new_rows.replace(self.root / ROWS)
        new_runs.replace(self.root / RUNS)


def write_runs(path: Path, runs: list[Run]) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.DictWriter(file, [field.name for field in fields(Run)], lineterminator="\n")
        writer.writeheader()
        writer.writerows(map(asdict, runs))
