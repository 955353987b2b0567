"""All rows of the results as a data file in CSV, and what has changed between two sets of rows."""

import csv
import re
from collections import Counter
from pathlib import Path

from report import Row

COLUMNS = ("benchmark", "what", "value", "unit", "pontoon", "peer", "ratio", "others_cpu_percent")
# The start of a cell: `1,560 /s`.
FIGURE = re.compile(r"(\d[\d,.]*) (?!·)([^(,]+)")
# A comparison lists the rows that have changed by this share of the earlier number.
CHANGE_MIN = 0.2


def figure(row: Row) -> tuple[str, str]:
    """Pontoon's number and its unit. Both are empty for a failed measurement or a series."""
    match = FIGURE.match(row.ours)
    return (match[1].replace(",", ""), match[2].strip()) if match else ("", "")


def write(path: Path, rows: list[Row]) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(COLUMNS)
        for row in rows:
            cells = ("" if cell == "–" else cell for cell in (row.ours, row.peer, row.ratio))
            writer.writerow([row.benchmark, row.what, *figure(row), *cells, row.others])


def read(path: Path) -> list[Row]:
    with path.open(encoding="utf-8", newline="") as file:
        return [
            Row(
                benchmark=line["benchmark"],
                what=line["what"],
                ours=line["pontoon"] or "–",
                peer=line["peer"] or "–",
                ratio=line["ratio"] or "–",
                others=int(line["others_cpu_percent"]),
            )
            for line in csv.DictReader(file)
        ]


def by_name(rows: list[Row]) -> dict[tuple[str, int], Row]:
    """Rows with the same name differ in their peer. They are told apart by their order, because
    the peer of a row can change: that of the proxy is the faster of two."""
    seen: Counter[str] = Counter()
    named = {}
    for row in rows:
        named[row.what, seen[row.what]] = row
        seen[row.what] += 1
    return named


def change(before: str, after: str) -> float | None:
    """The difference of two numbers as a share of the first, or None if either is missing."""
    try:
        # Rounded, so that 1.00 → 1.20 is a fifth.
        return round(float(after) / float(before) - 1, 6)
    except (ValueError, ZeroDivisionError):
        return None


def comparison(earlier: list[Row], later: list[Row]) -> list[str]:
    """A table of the rows in which Pontoon's number or the ratio has changed by a fifth or more,
    and the rows that only one set has, although both have its benchmark."""
    before, after = by_name(earlier), by_name(later)
    lines = [
        "| what | Pontoon before | Pontoon now | change | peer before | peer now | ratio |",
        "|---|---|---|---|---|---|---|",
    ]
    for old, new in ((before[name], row) for name, row in after.items() if name in before):
        own = change(figure(old)[0], figure(new)[0])
        if max(abs(own or 0), abs(change(old.ratio, new.ratio) or 0)) >= CHANGE_MIN:
            percent = "–" if own is None else f"{own * 100:+.0f} %"
            what = new.what + (old.mark() or new.mark())
            ratios = f"{old.ratio} → {new.ratio}"
            cells = (what, old.ours, new.ours, percent, old.peer, new.peer, ratios)
            lines.append(f"| {' | '.join(cells)} |")

    shared = {row.benchmark for row in earlier} & {row.benchmark for row in later}
    for title, rows, others in (("Only before:", before, after), ("Only now:", after, before)):
        unmatched = [row for name, row in rows.items() if name not in others]
        if items := [f"- {row.what}" for row in unmatched if row.benchmark in shared]:
            lines += ["", title, "", *items]
    return lines
