"""Turns the rows of `table.py` into what `docs/benchmarks.md` shows: tables, the rows in which a
peer is ahead, and a chart."""

import html
import math
import re
import textwrap
from dataclasses import dataclass, replace

from headlines import HEADLINES, SHOWN_WHOLE

# Rows are marked if other processes used a larger share of the cores, in %.
OTHERS_MAX = 15
# A cell can hold an error message. The docs allow no longer one.
CELL_MAX = 200
# Several measurements in one row: `1 · 16 · 64`.
SERIES = re.compile(r"[^\s;]+(?: · [^\s;]+)+")
# The series of these benchmarks have no peer, and their measurements are read side by side.
UNSPLIT = {"growth"}
# What Pontoon is compared with to show a cost, and which is no competitor.
BASELINES = (
    "a bare VXLAN",
    "no policies",
    "without Service",
    "by a quorum",
    "by an administrator",
    "with them",
)
# The chart's axis is logarithmic.
TICKS = (0.125, 0.25, 0.5, 1, 2, 4, 8, 16, 32, 64, 128)
WIDTH, LEFT, RIGHT, TOP, LINE = 860, 250, 20, 44, 26


@dataclass(frozen=True)
class Row:
    """One line of a table."""

    benchmark: str
    what: str
    ours: str
    peer: str
    ratio: str
    others: int

    def ratios(self) -> list[float]:
        """Those against a competitor."""
        if self.peer.startswith(BASELINES):
            return []
        return [float(ratio) for ratio in self.ratio.split(" · ") if ratio != "–"]

    def is_behind(self) -> bool:
        return any(ratio < 1 for ratio in self.ratios())

    def is_headline(self) -> bool:
        if self.benchmark in SHOWN_WHOLE:
            return True
        return self.what in HEADLINES and not self.peer.startswith(BASELINES)

    def mark(self) -> str:
        return " †" if self.others > OTHERS_MAX else ""

    def line(self) -> str:
        ours = textwrap.shorten(self.ours, CELL_MAX, placeholder=" …")
        return f"| {self.what}{self.mark()} | {ours} | {self.peer} | {self.ratio} |"


def pick(text: str, index: int) -> str:
    """The text with one measurement of its series."""
    return SERIES.sub(lambda match: match[0].split(" · ")[index], text)


def split(row: Row) -> list[Row]:
    """A row for each measurement of a series."""
    series = SERIES.search(row.what)
    if not series or row.benchmark in UNSPLIT:
        return [row]
    return [
        replace(
            row,
            what=pick(row.what, index).replace(" 1 clients", " 1 client"),
            ours=pick(row.ours, index),
            peer=pick(row.peer, index),
            ratio=pick(row.ratio, index),
        )
        for index in range(series[0].count(" · ") + 1)
    ]


def table(title: str, rows: list[Row]) -> list[str]:
    head = ["", f"### {title}", "", "| what | Pontoon | peer | ratio |", "|---|---|---|---|"]
    return head + [row.line() for row in rows] if rows else []


def in_order(rows: list[Row], groups: dict[str, tuple[str, ...]]) -> list[Row]:
    """A row for each measurement, in the order of the groups."""
    return [row for names in groups.values() for name in names for row in of(name, rows)]


def markdown(rows: list[Row], groups: dict[str, tuple[str, ...]], is_short: bool) -> list[str]:
    """A table of the rows in which a competitor is ahead, and one for each group of benchmarks.
    If `is_short`, the groups have only their headlines."""
    rows = in_order(rows, groups)
    behind = [row for row in rows if row.is_behind()]
    shown = [row for row in rows if row.is_headline() or not is_short]

    lines = table("Where a peer is ahead", behind)
    for title, names in groups.items():
        lines += table(title, [row for row in shown if row.benchmark in names])

    most = max((row.others for row in behind + shown), default=0)
    if most > OTHERS_MAX:
        rest = f"in the other rows, at most {OTHERS_MAX} %"
        lines += ["", f"† Other processes used up to {most} % of the cores; {rest}."]
    return lines


def of(benchmark: str, rows: list[Row]) -> list[Row]:
    return [one for row in rows if row.benchmark == benchmark for one in split(row)]


def position(ratio: float) -> float:
    share = math.log(ratio / TICKS[0]) / math.log(TICKS[-1] / TICKS[0])
    return round(LEFT + min(max(share, 0), 1) * (WIDTH - LEFT - RIGHT), 1)


def text(x: float, y: float, anchor: str, content: str) -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{html.escape(content)}</text>'


def chart(rows: list[Row], labels: dict[str, str]) -> str:
    """An SVG with a line for each benchmark in `labels`, and a dot for each of its ratios."""
    ratios = {
        label: [ratio for row in of(name, rows) for ratio in row.ratios()]
        for name, label in labels.items()
    }
    ratios = {label: values for label, values in ratios.items() if values}
    bottom = TOP + LINE * len(ratios)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + 10}"'
        ' font-family="sans-serif" font-size="13" fill="#1c232b">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        text(position(1) - 8, 16, "end", "← the peer is ahead"),
        text(position(1) + 8, 16, "start", "Pontoon is ahead →"),
    ]
    for tick in TICKS:
        x, color = position(tick), "#1c232b" if tick == 1 else "#e1e5ea"
        parts.append(f'<path d="M{x} {TOP - 4}V{bottom}" stroke="{color}"/>')
        parts.append(text(x, TOP - 9, "middle", f"{tick}×"))
    for index, (label, values) in enumerate(ratios.items()):
        y = TOP + LINE * index + LINE // 2
        parts.append(text(LEFT - 12, y + 4, "end", label))
        for value in values:
            style = f'fill="{"#a85f00" if value < 1 else "#0a5fb4"}" opacity=".6"'
            parts.append(f'<circle cx="{position(value)}" cy="{y}" r="5" {style}/>')
    return "\n".join([*parts, "</svg>\n"])
