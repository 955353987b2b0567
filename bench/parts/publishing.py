"""Measures a packaged build on this machine, and writes the results into the docs. Needs root.

Each benchmark replaces its own rows in the repository when it finishes, and the other rows stay.
Without names, this runs the benchmarks whose rows are not from the build's sources. A later call
keeps the build, unless it has --build or --package. Options after `--` are for `bench/run`.
"""

import argparse
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pages
from catalog import BENCHMARKS, SOURCES
from published import Published
from results import Refusal, Results, build_info

ROOT = Path(__file__).resolve().parents[2]
IMAGES = ROOT / "target/tools/images"
OPTIONS = ("--slow", "--require-peers", "--runs=3", "--seconds=1")
# The proxy is close to its peers, so it needs more turns. pgbench needs time to reach its rate.
OWN_OPTIONS = {"proxy": ("--seconds=2", "--repeats=5"), "standby": ("--seconds=20",)}
# Nothing leaves this namespace, and the host's packet filter does not slow it.
ISOLATED = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
# The lab downloads its servers' image, and then makes a namespace itself.
NOT_ISOLATED = {"replication"}
# The benchmarks that get a multiple of `--timeout`.
TIMEOUT_FACTORS = {"plateau": 10}
CLEAN_UP_SECONDS = 120
LOG_LINES_SHOWN = 15


def output_of(*command: str | Path, directory: Path = ROOT) -> str:
    return subprocess.check_output(command, cwd=directory, text=True).strip()


def have_same_sources(*commits: str) -> bool:
    """Whether two commits, or one and the checkout, would build the same programs."""
    command = ["git", "diff", "--quiet", *commits, "--", *SOURCES, ":!*.md", ":!*/tests/*"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0


def build_package(results: Results) -> Path:
    if output_of("git", "status", "--porcelain", "--untracked-files=no"):
        raise Refusal("commit your changes first: the results name the commit of their build")
    paths = output_of(ROOT / "packaging/build", results.dir / "packages")
    return Path(paths.splitlines()[0])


def build_examples(commit: str) -> Path:
    if not have_same_sources(commit):
        raise Refusal(f"the package is of commit {commit}: check that out, or use --examples")
    output_of("cargo", "build", "--release", "--locked", "--package=pontoon-bench", "--examples")
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    return target / output_of("rustc", "--print", "host-tuple") / "release/examples"


def get_programs(options: argparse.Namespace, results: Results) -> str:
    """Returns their commit."""
    if options.build or options.package or not results.bin.exists():
        staged = results.unpack(options.package or build_package(results))
        results.install(staged, options.examples or build_examples(build_info(staged)["commit"]))

    commit = build_info(results.bin)["commit"]
    print(f"measuring the build of commit {commit}; logs are in {results.dir}", flush=True)
    if not have_same_sources(commit):
        print("the checkout has other sources; use --build to measure those", flush=True)
    return commit


def get_peers() -> None:
    """Downloads what the benchmarks cannot get in their namespaces."""
    os.environ["PATH"] = f"{output_of(ROOT / 'bench/peers/newest')}:{os.environ['PATH']}"
    output_of(ROOT / "crates/app/pontoon/tests/images/make", IMAGES)
    os.environ.setdefault("PONTOON_IMAGES", str(IMAGES / "archives"))
    os.environ.setdefault("PONTOON_POSTGRES_IMAGE", str(IMAGES / "archives/postgres.tar"))
    output_of("cargo", "fetch", "--quiet", "--locked", directory=ROOT / "bench/peers/etcd-bench")


def run_logged(command: list[str], log: Path, minutes: float) -> None:
    with log.open("w") as file:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, start_new_session=True
        )
    try:
        if code := process.wait(minutes * 60):
            raise Refusal(f"exit code {code}")
    except subprocess.TimeoutExpired:
        raise Refusal(f"it took more than {minutes:g} minutes; --timeout allows more") from None
    finally:
        if process.poll() is None:
            stop(process)


def stop(process: subprocess.Popen[bytes]) -> None:
    """Lets a benchmark remove its machines and peers, which would disturb the next one."""
    os.killpg(process.pid, signal.SIGTERM)
    try:
        process.wait(CLEAN_UP_SECONDS)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        sys.exit("error: the benchmark did not stop; end what it has left, and run this again")


def measure(
    name: str, runner: list[str], results: Results, published: Published, minutes: float
) -> bool:
    """Runs a benchmark, and saves its rows. If it fails, its earlier rows stay."""
    began = time.monotonic()
    results.attempt.write_text("")
    places = [f"--bin={results.bin}", f"--peer-results={results.peers}"]
    places.append(f"--results={results.attempt}")
    print(f"{name:<12}", end="", flush=True)
    try:
        run_logged([*runner, *places, name], results.log(name), minutes)
        published.save(*results.read_attempt(name))
    except Refusal as reason:
        end = results.log(name).read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
        print(f"{time.monotonic() - began:5.0f} s  FAILED: {reason}", *end, sep="\n    ")
        return False

    print(f"{time.monotonic() - began:5.0f} s", flush=True)
    return True


def due(published: Published, commit: str) -> list[str]:
    """The benchmarks that have no rows from the sources of this commit."""
    done = {run.benchmark for run in published.runs() if have_same_sources(run.commit, commit)}
    return [name for name in BENCHMARKS if name not in done]


def measure_all(options: argparse.Namespace, results: Results, published: Published) -> list[str]:
    """Returns the benchmarks that have failed."""
    if os.geteuid() != 0:
        raise Refusal("run this as root, which namespaces and cgroups require")
    get_peers()
    commit = get_programs(options, results)
    # Both sides of a row are measured in the same call.
    shutil.rmtree(results.peers, ignore_errors=True)

    failed = []
    for name in options.names or due(published, commit):
        runner = [*(() if name in NOT_ISOLATED else ISOLATED), str(ROOT / "bench/run")]
        runner += [*OPTIONS, *OWN_OPTIONS.get(name, ()), *options.for_run]
        if not measure(
            name, runner, results, published, options.timeout * TIMEOUT_FACTORS.get(name, 1)
        ):
            failed.append(name)
    return failed


def parse_arguments(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench/publish", description=__doc__)
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="run only these, and keep the other rows")
    add("--dir", type=Path, default=ROOT / "target/benchmarks", help="[default: target/benchmarks]")
    add("--build", action="store_true", help="package the checkout, to replace the kept build")
    add("--package", type=Path, metavar="TARBALL", help="from `packaging/build`, to save the build")
    add("--examples", type=Path, metavar="DIR", help="those of pontoon-bench, of the same build")
    add("--timeout", type=float, default=30, metavar="MINUTES", help="for each [default: 30]")
    add("--write", action="store_true", help="measure nothing, and write the docs again")

    own = words[: words.index("--")] if "--" in words else words
    options = parser.parse_args(own, argparse.Namespace(for_run=words[len(own) + 1 :]))
    if unknown := sorted(set(options.names) - set(BENCHMARKS)):
        parser.error(f"unknown benchmark: {', '.join(unknown)}; there are {', '.join(BENCHMARKS)}")
    if options.examples and not options.package:
        parser.error("--examples needs --package")
    if options.build and options.package:
        parser.error("use either --build or --package")
    if options.write and (options.names or options.build or options.package or options.for_run):
        parser.error("--write measures nothing, so it takes no other arguments")
    return options


def main() -> None:
    options = parse_arguments(sys.argv[1:])
    published = Published(ROOT)
    if options.write:
        pages.write(published)
        return

    results = Results(options.dir.resolve())
    results.dir.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(results.dir, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Refusal(f"another run uses {results.dir}") from None

    try:
        failed = measure_all(options, results, published)
    finally:
        pages.write(published)
    if failed:
        raise Refusal(f"these have failed; name them to try again: {' '.join(failed)}")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        main()
    except (Refusal, OSError, subprocess.CalledProcessError) as failure:
        sys.exit(f"error: {failure}")
    except KeyboardInterrupt:
        sys.exit("interrupted; the rows of the benchmarks that have finished are saved")
