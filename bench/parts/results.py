"""The directory of `bench/publish`, in which it measures a build. It has nothing that must be kept.

bin/           the package's files, and the load generators in `examples`
attempt.jsonl  the rows of the running benchmark
NAME.log       the output of a benchmark's last attempt
peers/         the output of the peers' scripts, which several benchmarks share
"""

import hashlib
import json
import re
import shutil
import subprocess
from pathlib import Path

import versions
from published import Run
from report import Row

CLIENTS = ("api_load", "consul_load", "etcd_load", "simulated_nodes")
EXAMPLES = (*CLIENTS, "consul_serve", "start_latency")
# The keys of a row that `bench/run` has saved, in the order of the fields of `Row`.
CELLS = ("benchmark", "what", "Pontoon", "peer", "ratio", "others")


class Refusal(Exception):
    pass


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
        self.attempt, self.peers = directory / "attempt.jsonl", directory / "peers"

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

        shutil.rmtree(self.bin, ignore_errors=True)
        staged.rename(self.bin)

    def log(self, benchmark: str) -> Path:
        return self.dir / f"{benchmark}.log"

    def read_attempt(self, benchmark: str) -> tuple[Run, list[Row]]:
        """What a benchmark has just measured, unless it has skipped a side."""
        lines = [json.loads(line) for line in self.attempt.read_text().splitlines()]
        if not lines:
            raise Refusal("it has measured nothing")
        if benchmark in versions.PEERS and all(line["peer"] == "–" for line in lines):
            raise Refusal("it has not measured its peer")

        info = build_info(self.bin)
        guided = "with" if info.get("profile-guided") == "yes" else "without"
        with (self.bin / "pontoon").open("rb") as binary:
            digest = hashlib.file_digest(binary, "sha256").hexdigest()
        peers = {peer for line in lines for peer in line["versions"]}
        run = Run(
            benchmark=benchmark,
            date=lines[0]["started"][:10],
            commit=info["commit"],
            build=f"{guided} profile-guided optimization, functions {info['functions']}",
            sha256=digest[:12],
            machine=versions.machine(),
            # `bench/run` ends its description of a run with the options that are not its defaults.
            options="".join(re.findall(r"`(.*)`$", lines[0]["origin"])),
            peers=", ".join(sorted(peers, key=str.lower)),
        )
        return run, [Row(*(line[key] for key in CELLS)) for line in lines]
