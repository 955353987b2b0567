"""Runs Pontoon on Debian 13 servers under QEMU, on a network without a way out.

`cargo xtask lab` builds the binary and calls this. It needs root.
"""

import argparse
import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

import accidents
import arm
import clocks
import clusters
import first_deploy
import installs
import live_workloads
import neighbours
import published_ports
import replication
import resources
import runtime
import speed
import storage
import tunnel
import upgrades
import year
from machines import Failure, Kernel, create_network, has_kvm, run
from servers import SHARE, Lab, Skipped, say

#: In the order in which they run, which lets most of them keep the last one's installation.
SCENARIOS: dict[str, Callable[[Lab], None]] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in [
        runtime.runtime,
        neighbours.kernel,
        resources.limits,
        resources.huge_pages,
        resources.processes,
        neighbours.flush,
        neighbours.ufw,
        neighbours.firewalld,
        resources.memory,
        storage.database,
        neighbours.docker,
        installs.service,
        installs.uninstall,
        installs.rollback,
        installs.own_unit,
        installs.package,
        storage.volumes,
        replication.replication,
        accidents.accidents,
        accidents.no_fencing,
        accidents.no_flushes,
        speed.speed,
        tunnel.tunnel,
        clocks.clock,
        year.year,
        published_ports.ports_ufw,
        published_ports.ports_firewalld,
        published_ports.ports_nftables,
        published_ports.ports_upgrade,
        live_workloads.defaults_upgrade,
        first_deploy.deploy_ufw,
        first_deploy.deploy_firewalld,
        first_deploy.deploy_iptables,
        first_deploy.deploy_nftables,
        first_deploy.deploy_unprivileged,
        first_deploy.deploy_openrc,
        first_deploy.release,
        clusters.readme,
        upgrades.upgrade,
        upgrades.offline_upgrade,
        arm.arm64,
    ]
}
USAGE = """
  cargo xtask lab [SCENARIO...]     runs scenarios, by default all
  cargo xtask lab up [COUNT]        boots 1 to 3 servers, which have the binary as /lab/pontoon
  cargo xtask lab ssh N [COMMAND]   a shell or a command on server N, at 192.0.2.N
  cargo xtask lab net COMMAND       a command on their network, at 192.0.2.254
  cargo xtask lab cut N             cuts the power of a server; `up` boots its disk again
  cargo xtask lab down              cuts all servers, and removes their disks"""
#: Set once this program is in the lab's network namespace.
INSIDE = "PONTOON_LAB_NETWORK"


def parse_arguments() -> argparse.Namespace:
    scenarios = "\n".join(f"  {name:<21}{scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        prog="cargo xtask lab",
        usage=USAGE,
        epilog=f"scenarios:\n{scenarios}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--program", type=Path, help="the binary to try, instead of a new build")
    parser.add_argument("--client", type=Path, help="the standalone client that goes with it")
    parser.add_argument("--previous", type=Path, help="the binary of the last release")
    parser.add_argument("--older", type=Path, help="the binary of the release before that")
    parser.add_argument("--arm64", type=Path, help="a static binary for arm64")
    for option, kernel, meaning in [
        ("--namespaces", Kernel.SHARED, "boot on this computer's kernel, which is fast"),
        ("--uml", Kernel.UML, "boot User-Mode Linux, which is fast and has DRBD"),
    ]:
        parser.add_argument(option, dest="kernel", action="store_const", const=kernel, help=meaning)
    parser.set_defaults(kernel=Kernel.DEBIAN)
    parser.add_argument("--tools", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--dir", type=Path, help="for the image and the disks (TOOLS/lab)")
    parser.add_argument("words", nargs=argparse.REMAINDER, help=argparse.SUPPRESS)
    arguments = parser.parse_args()

    match arguments.words:
        case ["up"] | ["up", "1" | "2" | "3"] | ["down"] | ["net", _, *_]:
            pass
        case ["ssh", "1" | "2" | "3" | "5" | "6" | "7", *_] | ["cut", "1" | "2" | "3"]:
            pass
        case names if unknown := [name for name in names if name not in SCENARIOS]:
            parser.error(f"no command or scenario: {' '.join(unknown)}; options come first")
    if os.geteuid():
        parser.error("the lab needs root")
    return arguments


def enter_network(lab: Lab) -> None:
    """Starts this program again in the servers' network namespace, which ends with the last one."""
    if running := lab.running():
        enter = ["nsenter", f"--net=/proc/{running[0].pid()}/ns/net"]
    else:
        enter = ["unshare", "--net"]
    os.chdir(os.environ[INSIDE])
    os.execvp(enter[0], [*enter, sys.executable, "-B", *sys.argv])


def prepare(lab: Lab, arguments: argparse.Namespace) -> None:
    """Gives the servers the binaries, and says how they run."""
    SHARE.mkdir(exist_ok=True)
    for name in ("client", "previous", "older", "arm64"):
        (SHARE / name).unlink(missing_ok=True)
    if arguments.arm64:
        # This computer's `strip` may not know it.
        shutil.copy(arguments.arm64, SHARE / "arm64")
    for name, program in [
        ("pontoon", arguments.program),
        ("client", arguments.client),
        ("previous", arguments.previous),
        ("older", arguments.older),
    ]:
        if program:
            lab.share(program, name)
    for server in lab.running():
        server.mount_share()
    if lab.kernel == Kernel.DEBIAN and not lab.running() and not has_kvm(arguments.dir):
        say("KVM cannot run the servers here, so they are emulated")


def show_logs(lab: Lab) -> None:
    for server in lab.running():
        print(f"--- the end of {server.name}'s journal; its console is in {server.console}")
        with contextlib.suppress(Failure):
            log = "journalctl --no-pager -n 30 || tail -n 30 /var/log/pontoon.log"
            print(run(*server.ssh(), f"{{ {log}; }} | cut -c -300", timeout=60))


def run_scenarios(lab: Lab, names: list[str]) -> int:
    """Servers that were up before stay up. A failure then ends the run, for a look at them."""
    is_by_hand = bool(lab.running())
    summary = []
    try:
        if not is_by_hand:
            lab.down()
        for name in (name for name in SCENARIOS if name in names or not names):
            say(f"== {name}")
            began, result = time.monotonic(), "ok"
            try:
                SCENARIOS[name](lab)
            except Skipped as reason:
                print(f"skipped: {name}: {reason}")
                result = "FAILED" if names else "skipped"
            except Exception:
                traceback.print_exc()
                show_logs(lab)
                result = "FAILED"
            summary.append(f"{result:<8}{time.monotonic() - began:>5.0f} s  {name}")
            say(summary[-1])
            if result == "FAILED":
                if is_by_hand:
                    break
                lab.down()
    finally:
        if not is_by_hand:
            lab.down()
    print("\n== summary", *summary, sep="\n")
    return any(line.startswith("FAILED") for line in summary)


def main() -> int:
    arguments = parse_arguments()
    is_inside = INSIDE in os.environ
    origin = os.environ.setdefault(INSIDE, os.getcwd())
    arguments.dir = arguments.dir or arguments.tools / "lab"
    for name, path in vars(arguments).items():
        if isinstance(path, Path):
            setattr(arguments, name, path.resolve())
    boots = not {"ssh", "net", "cut", "down"} & set(arguments.words[:1])
    if boots and not is_inside:
        image = Path(__file__).with_name("image")
        parts = ["qemu"] if arguments.words == ["runtime"] else ["qemu", "server"]
        parts += ["uml"] if arguments.kernel == Kernel.UML else []
        parts += ["arm64"] if arguments.arm64 else []
        for part in ("unprivileged", "openrc"):
            if f"deploy-{part}" in arguments.words or not arguments.words:
                parts.append(part)
        subprocess.run(["unshare", "--mount", image, arguments.dir, *parts], check=True)

    (arguments.dir / "state").mkdir(parents=True, exist_ok=True)
    os.chdir(arguments.dir / "state")
    lab = Lab(arguments.dir, arguments.tools, arguments.kernel)
    if not is_inside:
        enter_network(lab)
    create_network()

    match arguments.words:
        case ["ssh", number, *command]:
            return subprocess.call([*lab.all[int(number) - 1].ssh(), *command])
        case ["net", *command]:
            return subprocess.call(command, cwd=origin)
        case ["cut", number]:
            lab.servers[int(number) - 1].cut()
            return 0
        case ["down"]:
            lab.down()
            return 0

    # Unlike that of flock, this lock does not pass to the servers.
    lock = open("lock", "w")
    try:
        fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        raise Failure(f"another run uses {arguments.dir}") from error
    if arguments.words == ["runtime"]:
        # It boots no server, so it leaves alone those that are up.
        runtime.runtime(lab)
        return 0
    prepare(lab, arguments)
    if arguments.words[:1] == ["up"]:
        lab.up(int(arguments.words[1]) if arguments.words[1:] else 1)
        return 0
    return run_scenarios(lab, arguments.words)


if __name__ == "__main__":
    # The servers are cut on the way out.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except (Failure, subprocess.CalledProcessError) as failure:
        sys.exit(f"error: {failure}")
