"""Restores and upgrades PostgreSQL during failures, and checks every row."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import argparse
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

import database_restores
import database_upgrades
from cluster import Cluster
from publishing import ISOLATED
from s3 import ENVIRONMENT
from shop import Shop


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench/databases", description=__doc__)
    parser.add_argument("test", choices=("restores", "lost-servers", "upgrades", "large-upgrade"))
    parser.add_argument("program", type=Path, help="the pontoon binary")
    parser.add_argument(
        "images", type=Path, help="a directory with postgres.tar (version 17) and postgres18.tar"
    )
    parser.add_argument(
        "--major", type=int, choices=(17, 18), default=17, help="version to restore [default: 17]"
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="chooses the times to restore to [default: 1]"
    )
    parser.add_argument(
        "--gigabytes", type=float, default=5, help="size of the large upgrade [default: 5]"
    )
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("run this as root, which namespaces and cgroups require")
    if "upgrade" in options.test and options.major != 17:
        parser.error("--major doesn't apply to upgrades")
    return options


def run_test(options: argparse.Namespace, shop: Shop) -> bool:
    if options.test == "restores":
        return database_restores.check(shop, options.seed)
    if options.test == "lost-servers":
        return database_restores.check_lost_servers(shop)
    if options.test == "upgrades":
        return database_upgrades.check(shop)
    return database_upgrades.with_much_data(shop, options.gigabytes)


def main() -> None:
    options = parse_options()
    if not options.isolated:
        os.execvp(ISOLATED[0], [*ISOLATED, sys.executable, "-Bu", *sys.argv, "--isolated"])

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="pontoon-databases-") as scratch:
        options.scratch = options.bin = Path(scratch)
        # Run a copy, so that you can rebuild in the meantime.
        shutil.copy(options.program, options.bin / "pontoon")
        with Cluster(options, managers=3, workers=2, environment=ENVIRONMENT) as cluster:
            is_right = False
            try:
                is_right = run_test(options, Shop(cluster, options.images.resolve(), options.major))
            finally:
                if not is_right:
                    logs = Path(tempfile.mkdtemp(prefix="pontoon-logs-"))
                    for log in cluster.dir.glob("machines/*/machine.log"):
                        shutil.copy(log, logs / f"{log.parent.name}.log")
                    print(f"The test failed. The nodes' logs are in {logs}.", file=sys.stderr)
    sys.exit(0 if is_right else 1)


if __name__ == "__main__":
    main()
