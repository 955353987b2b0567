"""Restores PostgreSQL to random times across a series of failures, or after losing every server."""

# The other parts have no annotations.
# mypy: allow-untyped-calls

import json
import random
import time
from dataclasses import dataclass
from datetime import UTC, datetime

from s3 import S3
from shop import Shop

RESTORES = 20
ROUND_SECONDS = 20
# How long the app writes after each failure. This is more than a round of archiving.
PHASE_SECONDS = 25
OUTAGE_SECONDS = 50
MAX_LOSS_SECONDS = 60


@dataclass
class Phase:
    name: str
    start: datetime
    end: datetime
    # When each row of the database was committed, according to the server that was running then.
    commits: dict[str, datetime]


def now() -> datetime:
    return datetime.now(UTC)


def change_the_leader(shop: Shop) -> None:
    leader = shop.find_leader()
    shop.cluster.host("machine", "kill", leader)
    shop.wait_until(lambda: shop.find_leader() not in (leader, "None"), "another manager leads")
    shop.power_on(leader)


def move_the_volume(shop: Shop) -> None:
    volumes = json.loads(shop.run("volume", "ls", "-o", "json"))["volumes"]
    volume = next(it for it in volumes if "postgres" in it["claim"])
    shop.run(
        "volume",
        "move",
        volume["claim"],
        next(name for name in shop.workers if name != volume["node"]),
    )


def interrupt_the_target(target: S3) -> None:
    target.kill()
    time.sleep(OUTAGE_SECONDS)
    target.start()


def finish_phase(shop: Shop, name: str, start: datetime) -> Phase:
    shop.wait_for_a_write()
    time.sleep(PHASE_SECONDS)
    end = now()
    shop.wait_until(lambda: shop.can_restore_after(end), f"the archive has caught up with {name}")
    print(f"{name}: {(end - start).total_seconds():.0f} s, {len(shop.windows())} windows")
    return Phase(name, start, end, shop.commit_times())


def cause_failures(shop: Shop, target: S3) -> list[Phase]:
    shop.wait_until(shop.windows, "the first base backup has finished")
    failures = {
        "a database crash": lambda: shop.restart_database("QUIT"),
        "a leader change": lambda: change_the_leader(shop),
        "a volume move": lambda: move_the_volume(shop),
        "an outage of the target": lambda: interrupt_the_target(target),
    }
    phases = []
    for name, fail in failures.items():
        start = now()
        fail()
        phases.append(finish_phase(shop, name, start))

    shop.db("restore", "--time", phases[1].end.isoformat(), "--yes")
    shop.db("switch", "--yes")
    switched = now()
    shop.wait_until(lambda: shop.can_restore_after(switched), "the restored database is archived")
    phases.append(finish_phase(shop, "an earlier restore", max(switched, shop.windows()[-1][0])))
    return phases


def check_restore(shop: Shop, phase: Phase, at: datetime) -> bool:
    started = time.monotonic()
    shop.db("restore", "--time", at.isoformat(), "--yes")
    seconds = time.monotonic() - started
    found = shop.tokens("postgres-copy")
    expected = {token for token, committed in phase.commits.items() if committed <= at}
    counts = f"{len(found)} rows, {len(expected - found)} missing, {len(found - expected)} extra"
    print(f"{at:%T.%f} ({phase.name}): {counts}, {seconds:.0f} s")
    return found == expected


def rejects_other_times(shop: Shop) -> bool:
    try:
        shop.db("restore", "--time", "2020-01-01T00:00:00Z", "--yes")
    except RuntimeError as error:
        print(error)
        return f"{shop.windows()[0][0]:%F}" in str(error)
    return False


def lose_every_server(shop: Shop, target: S3) -> bool:
    cluster = shop.cluster
    shop.wait_until(shop.windows, "the first base backup has finished")
    # The worst time is just before an upload.
    started = now()
    shop.wait_until(lambda: shop.can_restore_after(started), "WAL has been uploaded")
    time.sleep(ROUND_SECONDS - 3)
    before = shop.commit_times()
    lost_at = now()
    cluster.host("machine", "kill", *cluster.names)
    cluster.host("machine", "rm", *cluster.names)

    shop.manager = cluster.names[0]
    cluster.host("machine", "create", "--default-registry", "127.0.0.1:9", shop.manager)
    shop.run("backup", "restore", target.url)
    shop.wait_for_a_write()
    # The app has added rows since the restore.
    restored = {token: at for token, at in shop.commit_times().items() if at <= lost_at}
    last = max(restored.values())
    missing = {token for token, at in before.items() if at <= last} - restored.keys()
    loss = (lost_at - last).total_seconds()
    print(f"Losing every server lost {loss:.1f} s of commits, and {len(missing)} earlier rows.")
    return loss <= MAX_LOSS_SECONDS and not missing


def check(shop: Shop, seed: int) -> bool:
    choices = random.Random(seed)
    with S3(shop.cluster) as target:
        shop.run("backup", "setup", target.url)
        phases = cause_failures(shop, target)
        results = []
        for number in range(RESTORES):
            phase = phases[number % len(phases)]
            results.append(
                check_restore(
                    shop, phase, phase.start + (phase.end - phase.start) * choices.random()
                )
            )
        print(f"{sum(results)} of {RESTORES} restores were exact.")
        return rejects_other_times(shop) and all(results)


def check_lost_servers(shop: Shop) -> bool:
    with S3(shop.cluster) as target:
        shop.run("backup", "setup", target.url)
        return lose_every_server(shop, target)
