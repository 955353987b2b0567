"""Links Pontoon again, with its functions in the order of use. `packaging/build` runs this.

The kernel maps 64 KiB or more around each page of code that a process touches. A daemon runs few
of the functions, but in the compiler's order they lie everywhere, so most of the code is resident.

Nothing is compiled: the inputs are those that lld has saved with `--reproduce=INPUTS`.
"""

import argparse
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import tracer
import workload
from elf import Program

# The cluster has no way out, and its processes and mounts end with this script.
UNSHARE = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
# Functions in C share their sections, so some that are not in the order move with those that are.
FRONT_EXTRA_BYTES_MAX = 2 << 20


class Failure(Exception):
    pass


def obstacle(records: bool) -> str | None:
    """Why this computer cannot order functions."""
    if platform.machine() != "x86_64":
        return "functions are ordered only on x86-64, where Rust links with lld"
    if not lld().exists():
        return f"this Rust toolchain lacks {lld()}"
    if not records:
        return None
    if os.geteuid() != 0:
        return "recording starts a cluster of local machines, which needs root"
    if not all(map(shutil.which, ("busybox", "ip", "unshare"))):
        return "recording needs the Debian packages busybox-static, iproute2 and util-linux"

    command = [*UNSHARE, sys.executable, "-B", tracer.__file__]
    trial = subprocess.run(command, capture_output=True, text=True, check=False)
    if trial.returncode:
        reason = trial.stderr.strip().rpartition("\n")[2]
        return f"recording needs namespaces and ptrace, in a container `--privileged`: {reason}"
    return None


def lld() -> Path:
    libraries = subprocess.check_output(["rustc", "--print", "target-libdir"], text=True)
    return Path(libraries.strip()).with_name("bin") / "gcc-ld/ld.lld"


def unpack(archive: Path, inputs: Path) -> None:
    inputs.mkdir()
    subprocess.run(["tar", "-xf", archive, "--strip-components=1", "-C", inputs], check=True)


def link(inputs: Path, output: Path, *options: str) -> Program:
    subprocess.run([lld(), "@response.txt", *options, "-o", output], cwd=inputs, check=True)
    return Program(output)


def link_plain(inputs: Path, built: Path, output: Path) -> Program:
    """cargo does not track the inputs, so they must prove to be those of its program."""
    program = link(inputs, output)
    if program.content != built.read_bytes():
        raise Failure(f"lld's archive is not that of {built}: remove the archive, and build again")
    return program


def order_of(program: Program, used: list[set[int]]) -> list[str]:
    """The names of the functions at these addresses, the first set's first.

    Functions that are in the same sets stay together, so a later set, too, is in few pieces.
    """
    # Local functions can share a name, and then all move. So an address gets its rarest name.
    counts = Counter(function.name for function in program.functions)
    rarest_last = sorted(program.functions, key=lambda function: -counts[function.name])
    names = {function.address: function.name for function in rarest_last}

    addresses = sorted(set().union(*used))
    addresses.sort(key=lambda address: [address not in role for role in used])
    return list(dict.fromkeys(names[address] for address in addresses))


def record(program: Program, scratch: Path) -> list[str]:
    recorder = tracer.Recorder(program, lambda arguments: workload.role_of(arguments, scratch))
    recorder.write_copy(scratch / workload.TRACED)
    if recorder.run([sys.executable, "-B", workload.__file__, str(scratch)]):
        raise Failure("the traced cluster has failed; the reason is above")

    sizes = {function.address: function.size for function in program.functions}
    for role in workload.ROLES:
        if not (used := recorder.used[role]):
            raise Failure(f"no function was recorded for the role `{role}`")
        megabytes = sum(sizes[address] for address in used) / 1e6
        print(f"{role}: {len(used):,} of {len(sizes):,} functions, {megabytes:.1f} MB")
    return order_of(program, [recorder.used[role] for role in workload.ROLES])


def link_in_order(inputs: Path, order: Path, output: Path) -> None:
    # With these inputs, lld reads no file outside their directory.
    shutil.copy(order, inputs / "order")
    program = link(inputs, output, "--symbol-ordering-file=order", "--no-warn-symbol-ordering")
    check_order(program, set(order.read_text().split()))


def check_order(program: Program, names: set[str]) -> None:
    """Fails unless the program has all these functions, and has them side by side."""
    ordered = [function for function in program.functions if function.name in names]
    missing = names - {function.name for function in ordered}
    if missing or not names:
        raise Failure(
            f"the order is not of this build, which has {len(names) - len(missing):,} of its "
            f"{len(names):,} functions; build its commit with its compiler and profile, "
            "or record a new order"
        )

    # The largest gap is that before `.init` and `.fini`, which follow all other code.
    ends = {function.address: function.address + function.size for function in ordered}
    gaps = sorted(start - end for start, end in zip(list(ends)[1:], ends.values(), strict=False))
    if sum(gaps[:-1]) > FRONT_EXTRA_BYTES_MAX:
        raise Failure(f"the linker has left {sum(gaps[:-1]):,} bytes between the ordered functions")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="only say why it cannot work here")
    parser.add_argument("--order", type=Path, help="use this order instead of recording one")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("built", type=Path, help="the program that cargo has built")
    parser.add_argument("inputs", type=Path, help="lld's archive of its inputs")
    parser.add_argument("output", type=Path, help="the program; OUTPUT.order gets the order")
    return parser.parse_args()


def main() -> None:
    options = parse_arguments()
    if reason := obstacle(records=not options.order):
        raise Failure(reason)
    if options.check:
        return
    if not options.order and not options.isolated:
        os.execvp(UNSHARE[0], [*UNSHARE, sys.executable, "-B", *sys.argv, "--isolated"])

    with tempfile.TemporaryDirectory(prefix="pontoon-order-") as directory:
        scratch = Path(directory)
        inputs, order, program = scratch / "inputs", scratch / "order", scratch / "ordered"
        unpack(options.inputs, inputs)
        plain = link_plain(inputs, options.built, scratch / workload.PLAIN)
        names = options.order.read_text().split() if options.order else record(plain, scratch)
        order.write_text("".join(f"{name}\n" for name in names))

        link_in_order(inputs, order, program)
        shutil.move(order, f"{options.output}.order")
        shutil.move(program, options.output)


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError, subprocess.CalledProcessError) as failure:
        sys.exit(f"cannot order the functions: {failure}")
