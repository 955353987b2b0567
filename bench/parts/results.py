"""The directory of `bench/publish`: one build's programs, and its results on one machine.

bin/           the package's files, and the load generators in `examples`
origin.json    the build and the machine, as they were at the first measurement
NAME.jsonl     the rows of a benchmark that has succeeded
NAME.log       the output of its last attempt
peers/         the output of the peers' scripts, which several benchmarks share
"""

import hashlib
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import versions
from catalog import BENCHMARKS

# The programs whose speed is measured. The other examples are only clients.
MEASURED = ("pontoon", "examples/consul_serve", "examples/start_latency")
CLIENTS = ("api_load", "consul_load", "etcd_load", "simulated_nodes")
EXAMPLES = (*CLIENTS, "consul_serve", "start_latency")


class Refusal(Exception):
    pass


def origin_of(programs: Path) -> dict[str, str]:
    digests = {name: hashlib.sha256((programs / name).read_bytes()) for name in MEASURED}
    origin = {name: digest.hexdigest() for name, digest in digests.items()}
    return origin | {"machine": versions.machine()}


def build_info(programs: Path) -> dict[str, str]:
    """What `packaging/build` has recorded. It knows nothing of a program that it has not built."""
    lines = (programs / "BUILD-INFO").read_text().splitlines()
    info = dict(line.split(": ", 1) for line in lines if ": " in line)
    if not {"commit", "functions"} <= info.keys():
        raise Refusal("the package does not name its build: make it without `--program`")
    return info


def commit_of(programs: Path) -> str:
    """Only an unpacked package records which commit it was built from."""
    try:
        return build_info(programs)["commit"]
    except (FileNotFoundError, Refusal):
        return "unknown"


class Results:
    def __init__(self, directory: Path) -> None:
        self.dir, self.bin = directory, directory / "bin"
        self.origin_file, self.peers = directory / "origin.json", directory / "peers"

    def unpack(self, package: Path) -> Path:
        """Returns the directory with the package's files, for `install`."""
        staged = self.dir / "bin.new"
        shutil.rmtree(staged, ignore_errors=True)
        (staged / "examples").mkdir(parents=True)
        subprocess.run(["tar", "-xf", package, "--strip-components=1", "-C", staged], check=True)
        build_info(staged)
        return staged

    def install(self, staged: Path, examples: Path) -> None:
        for name in EXAMPLES:
            shutil.copy(examples / name, staged / "examples")
        self.require_same_origin(staged)

        shutil.rmtree(self.bin, ignore_errors=True)
        staged.rename(self.bin)

    def origin(self) -> dict[str, str]:
        return dict(json.loads(self.origin_file.read_text()))

    def require_same_origin(self, programs: Path) -> None:
        """The first call decides which programs and machine the directory is for."""
        now = origin_of(programs)
        if not self.origin_file.exists():
            self.origin_file.write_text(json.dumps(now, indent=2))
        for name, before in self.origin().items():
            if now[name] != before:
                raise Refusal(
                    f"the results in {self.dir} are of another {name}: {before}, not {now[name]}; "
                    "remove that directory, or name another with --dir"
                )

    def file(self, benchmark: str) -> Path:
        return self.dir / f"{benchmark}.jsonl"

    def log(self, benchmark: str) -> Path:
        return self.dir / f"{benchmark}.log"

    def missing(self) -> list[str]:
        return [name for name in BENCHMARKS if not self.file(name).exists()]

    def accept(self, benchmark: str, attempt: Path) -> None:
        """Makes the rows of an attempt those of the benchmark, unless it has skipped a side."""
        rows = read_rows(attempt)
        if not rows:
            raise Refusal("it has measured nothing")
        if benchmark in versions.PEERS and all(row["peer"] == "–" for row in rows):
            raise Refusal("it has not measured its peer")
        self.require_same_origin(self.bin)
        attempt.rename(self.file(benchmark))

    def rows(self) -> list[dict[str, Any]]:
        files = filter(Path.exists, map(self.file, BENCHMARKS))
        return [row for file in files for row in read_rows(file)]

    def peer_versions(self) -> list[str]:
        return sorted({peer for row in self.rows() for peer in row["versions"]}, key=str.lower)


def read_rows(file: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in file.read_text().splitlines()]
