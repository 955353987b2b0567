"""Upgrades PostgreSQL 17 to 18 with a missing extension, a killed leader, or a lot of data."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import subprocess
import time

from shop import STACK, Shop

# The start of each line that an upgrade prints.
STEPS = (
    "creating",
    "checking",
    "testing",
    "copying",
    "restarting",
    "running",
    "switching",
    "allowing",
)
# Four of these rows fill a page, and they are too short to be compressed.
ROWS_PER_GB = 10**9 // 2048
FILL = "insert into bulk select n, repeat(md5(n::text), 59) from generate_series(1, {rows}) as n"
CHECKSUM = "select count(*), sum(hashtext(id || body)) from bulk"
# The app tries to write all the time.
LONGEST_PAUSE = """
select extract(epoch from max(pause))
from (select written - lag(written) over (order by written) as pause from orders) as pauses
"""
# The image of version 17 is a later release than that of 18, whose pg_upgrade rejects the option
# `pg_attver` that it gives each column.
DROP_COLUMN_OPTIONS = "update pg_attribute set attoptions = null where attrelid >= 16384"


def major_version(shop: Shop) -> int:
    return int(shop.sql("show server_version_num")) // 10000


def start_upgrade(shop: Shop) -> subprocess.Popen[str]:
    shop.sql("set role none", DROP_COLUMN_OPTIONS)
    command = [shop.cluster.program, "--run-dir", str(shop.cluster.run_dir(shop.manager))]
    command += ["db", "upgrade", "18", *STACK, "--yes"]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def has_every_write(shop: Shop, since: int, description: str) -> bool:
    """Checks that the app can write, and that no row after this line of its log is lost."""
    shop.wait_for_a_write()
    acknowledged = set(shop.acknowledged()[since:])
    lost = acknowledged - shop.tokens()
    result = f"{len(lost)} of {len(acknowledged)} writes lost"
    print(f"{description}: version {major_version(shop)}, {result}")
    return not lost


def with_a_missing_extension(shop: Shop) -> bool:
    shop.sql("create extension ltree")
    output, _ = start_upgrade(shop).communicate()
    print(output.splitlines()[-1])
    shop.sql("drop extension ltree")
    return (
        has_every_write(shop, 0, "missing extension")
        and "ltree" in output
        and major_version(shop) == 17
    )


def with_the_leader_killed(shop: Shop, step: str) -> bool:
    since = len(shop.acknowledged())
    leader = shop.find_leader()
    with start_upgrade(shop) as upgrade:
        assert upgrade.stdout
        if not any(line.startswith(step) for line in upgrade.stdout):
            raise RuntimeError(f"the upgrade ended before the step '{step}'")
        shop.cluster.host("machine", "kill", leader)
        output, _ = upgrade.communicate()

    shop.wait_until(lambda: not shop.has_copy(), "the upgrade has ended")
    is_right = has_every_write(
        shop, since, f"leader killed while {step} (exit code {upgrade.returncode})"
    )
    if upgrade.returncode:
        print(output.strip())
    shop.power_on(leader)
    if major_version(shop) == 18:
        shop.db("undo", "--yes")
    shop.wait_for_a_write()
    return is_right


def with_much_data(shop: Shop, gigabytes: float) -> bool:
    shop.sql(
        "create table bulk (id int primary key, body text)",
        FILL.format(rows=int(gigabytes * ROWS_PER_GB)),
    )
    size = int(shop.sql("select pg_database_size(current_database())"))
    checksum = shop.sql(CHECKSUM)
    shop.sql(
        "alter table orders add written timestamptz",
        "alter table orders alter written set default clock_timestamp()",
    )
    shop.wait_for_a_write()
    since = len(shop.acknowledged())

    started = time.monotonic()
    with start_upgrade(shop) as upgrade:
        assert upgrade.stdout
        for line in upgrade.stdout:
            print(f"{time.monotonic() - started:5.0f} s  {line}", end="")

    is_right = has_every_write(shop, since, f"{size / 10**9:.1f} GB")
    print(f"Writes were blocked for {float(shop.sql(LONGEST_PAUSE)):.1f} s.")
    is_same = shop.sql(CHECKSUM) == checksum
    print(f"The large table is {'unchanged' if is_same else 'DIFFERENT'}.")
    return is_right and is_same and major_version(shop) == 18


def check(shop: Shop) -> bool:
    return all(
        [with_a_missing_extension(shop), *(with_the_leader_killed(shop, step) for step in STEPS)]
    )
