"""Records the profile for profile-guided optimization. `packaging/build` runs this.

An instrumented Pontoon runs the same workload that the link order comes from. The profile leaves
out the functions that never ran. The compiler then optimizes them as usual, instead of treating
them as cold, so features outside the workload don't get slower.
"""

import argparse
import json
import os
import platform
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import link
import workload
from link import Failure

# Value profiles can't be written continuously. Both builds need this flag.
NO_VALUE_PROFILES = "-Cllvm-args=-disable-vp"
# The namespace's first process reaps daemons that exit, and waits for the workload after Ctrl-C.
INIT = 'trap : INT; "$@"; exit'


def flags_to_instrument(counts: Path) -> list[str]:
    """With `%c`, processes count directly in a shared file, so a killed one counts, too."""
    continuous = "-Cllvm-args=-runtime-counter-relocation"
    return [f"-Cprofile-generate={counts}/%c", NO_VALUE_PROFILES, continuous]


def flags_to_optimize(profile: Path) -> list[str]:
    """Without `-pgso=false`, all code that the profile doesn't call hot is optimized for size."""
    return [f"-Cprofile-use={profile}", "-Cllvm-args=-pgso=false", NO_VALUE_PROFILES]


def llvm_version(*command: str | Path) -> str | None:
    """The major version of LLVM that this command prints."""
    output = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    found = re.search(r"LLVM version:? (\d+)", output)
    return found[1] if found else None


def find_profdata() -> str:
    """The format of raw profiles changes between major versions of LLVM."""
    version = llvm_version("rustc", "-vV")
    from_rustup = link.lld().parents[1] / "llvm-profdata"
    for name in (str(from_rustup), f"llvm-profdata-{version}", "llvm-profdata"):
        program = shutil.which(name)
        if program and llvm_version(program, "--version") == version:
            return program
    raise Failure(f"llvm-profdata {version} is missing; run `rustup component add llvm-tools`")


def run_workload(program: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="pontoon-train-") as directory:
        scratch = Path(directory)
        shutil.copy(program, scratch / workload.TRACED)
        (scratch / workload.PLAIN).hardlink_to(scratch / workload.TRACED)
        command = [*link.UNSHARE, "sh", "-c", INIT, "sh", sys.executable, "-B"]
        cluster = subprocess.Popen([*command, workload.__file__, scratch])
        # The workload gets Ctrl-C, too, and needs time to remove its machines.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        if cluster.wait():
            raise Failure("the instrumented cluster has failed; the reason is above")


def merge(counts: Path, profile: Path) -> None:
    files = sorted(counts.glob("*.profraw"))
    if not files:
        raise Failure(f"the instrumented program has written no counts to {counts}")
    subprocess.run([find_profdata(), "merge", "--sparse", "-o", profile, *files], check=True)


def record(program: Path, counts: Path, profile: Path) -> None:
    shutil.rmtree(counts, ignore_errors=True)
    run_workload(program)
    merge(counts, profile)
    shutil.rmtree(counts)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    steps = parser.add_subparsers(dest="step", required=True)
    steps.add_parser("check", help="only say why it cannot work here")

    instrument = steps.add_parser("instrument", help="print cargo's setting for the first build")
    instrument.add_argument("counts", type=Path, help="the directory for the raw counts")

    recording = steps.add_parser("record", help="run the workload, and write the profile")
    for name in ("program", "counts", "profile"):
        recording.add_argument(name, type=Path)

    optimize = steps.add_parser("optimize", help="print cargo's setting for the second build")
    optimize.add_argument("profile", type=Path)
    return parser.parse_args()


def cargo_setting(flags: list[str]) -> str:
    """Unlike `RUSTFLAGS`, this adds to the flags in `.cargo/config.toml`."""
    for variable in ("RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS"):
        if variable in os.environ:
            raise Failure(f"{variable} would replace the flags for the profile; unset it")
    host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    return f"target.{host}.rustflags={json.dumps(flags, ensure_ascii=False)}"


def check() -> None:
    if platform.machine() != "x86_64":
        raise Failure("profiles are recorded only on x86-64")
    if reason := link.obstacle(records=True):
        raise Failure(reason)
    find_profdata()


def main() -> None:
    options = parse_arguments()
    match options.step:
        case "check":
            check()
        case "instrument":
            print(cargo_setting(flags_to_instrument(options.counts)))
        case "record":
            record(options.program, options.counts, options.profile)
        case "optimize":
            print(cargo_setting(flags_to_optimize(options.profile)))


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError, subprocess.CalledProcessError) as failure:
        sys.exit(f"cannot use a profile: {failure}")
