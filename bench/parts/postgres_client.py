"""The client of the benchmark `standby`, which runs the same programs against each side."""

import re
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

SCALE = 10
CLIENTS = 8
# Commits a row every 10 ms, prints a line for each, and reconnects 20 ms after an error.
WRITER = r"""
while sleep 0.02; do
    printf '%s\n' 'INSERT INTO writes DEFAULT VALUES RETURNING 1 \watch 0.01' |
        psql "$DATABASE_URL${1:+ $1}" -XqAt -v ON_ERROR_STOP=1 2> /dev/null
done
"""


@dataclass
class Writes:
    """When the last commit returned, and the longest time between two, in seconds."""

    last: float = 0.0
    longest_gap: float = 0.0


@dataclass
class Client:
    # Runs a program on the third machine, with `$DATABASE_URL`.
    prefix: list[str]
    # More parameters for the writer's connections.
    writer_options: str = ""

    def command(self, script: str) -> list[str]:
        settings = ("PGSSLMODE=disable", "PGCONNECT_TIMEOUT=1")
        return [*self.prefix, "env", *settings, "sh", "-c", script]

    def run(self, script: str) -> str:
        command = self.command(script)
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        if result.returncode:
            raise RuntimeError(f"{script}: {result.stderr.strip()}")
        return result.stdout

    def sql(self, query: str) -> str:
        return self.run(f'psql "$DATABASE_URL" -XqAtc "{query}"').strip()

    def create_tables(self) -> None:
        self.sql("CREATE TABLE writes (at timestamptz DEFAULT now())")
        self.run(f'pgbench -i -q -s {SCALE} "$DATABASE_URL"')

    def transactions_per_second(self, seconds: float) -> float:
        load = f"-c {CLIENTS} -T {max(1, round(seconds))} -M prepared"
        output = self.run(f'pgbench {load} "$DATABASE_URL"')
        return float(re.findall(r"^tps = ([\d.]+)", output, re.M)[0])

    @contextmanager
    def writing(self) -> Iterator[Writes]:
        """Runs the writer. Its processes on the machine end with that machine."""
        writes = Writes()
        command = [*self.command(WRITER), "writer", self.writer_options]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)

        def read() -> None:
            for line in process.stdout or ():
                if line.strip() == b"1":
                    now = time.monotonic()
                    writes.longest_gap = max(writes.longest_gap, now - writes.last)
                    writes.last = now

        threading.Thread(target=read, daemon=True).start()
        try:
            yield writes
        finally:
            process.kill()
            process.wait()
