"""Writes the published results into the benchmarks page, its chart, and the README."""

import re
from dataclasses import replace
from pathlib import Path

import report
import versions
from catalog import LABELS
from headlines import PAGE_ROWS, README_ROWS, WITHOUT_PEER
from published import RUNS, Published, Run
from report import BASELINES, Row
from results import Refusal

PAGE, README = "docs/benchmarks.md", "README.md"
CHART = "docs/images/benchmarks.svg"
BEGIN, END = "<!-- bench/publish writes from here -->", "<!-- to here -->"


def with_section(file: Path, lines: list[str]) -> str:
    """The file's text, with these lines between its markers."""
    before, _, rest = file.read_text().partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise Refusal(f"{file} lacks the lines {BEGIN} and {END}")
    return "\n".join([before + BEGIN, "", *lines, "", END + after])


def builds(runs: list[Run]) -> str:
    """Each commit with its benchmarks. Those of the most frequent commit are not listed."""
    by_commit: dict[str, list[Run]] = {}
    for run in runs:
        by_commit.setdefault(run.commit, []).append(run)
    *rare, usual = sorted(by_commit, key=lambda commit: len(by_commit[commit]))

    parts = []
    for commit in rare:
        names = ", ".join(f"`{run.benchmark}`" for run in by_commit[commit])
        parts.append(f"commit {commit} for {names}")
    return "; ".join([*parts, f"commit {usual} for all {'other ' if rare else ''}rows"])


def header(published: Published) -> list[str]:
    """What was measured, and when."""
    runs, peers = published.runs(), published.peer_versions()
    dates = sorted(run.date for run in runs)
    period = f"on {dates[0]}" if dates[0] == dates[-1] else f"from {dates[0]} to {dates[-1]}"
    lines = [
        f"- **Builds:** {builds(runs)}. Measured {period}."
        f" [runs.csv](../{RUNS}) has each benchmark's build, machine, options and peers.",
        f"- **Machines:** {'; '.join(sorted({run.machine for run in runs}))}.",
        f"- **Peers:** {', '.join(peers)}.",
    ]

    old = [f"{peer} ({newer})" for peer in peers if (newer := versions.newer_release(peer))]
    if old:
        lines.append(f"- **Old peers,** with a newer release that exists: {', '.join(old)}.")

    if missing := [f"`{name}`" for name in published.missing()]:
        lines.append(f"- **Not measured,** so a peer may be ahead there: {', '.join(missing)}.")
    return lines


def main_figure(cell: str) -> str:
    """A cell without its details: `12 ms` for `12 ms (9..15, n=5)`."""
    return cell.partition(" (")[0]


def readme(rows: list[Row], published: Published) -> list[str]:
    compared = [row for row in rows if row.ratios()]
    eligible = compared + [row for row in rows if row.what in WITHOUT_PEER]
    lines = ["| | Pontoon | Compared with | Ratio |", "|---|---|---|---|"]
    for what, name in README_ROWS.items():
        if row := next((row for row in eligible if row.what == what), None):
            peer = re.sub(r" (?=\d)", ": ", main_figure(row.peer), count=1)
            lines.append(f"| {name}{row.mark()} | {main_figure(row.ours)} | {peer} | {row.ratio} |")
        elif published.missing():
            lines.append(f"| {name} | not measured | | |")
        else:
            raise Refusal(f"no benchmark has the README's row `{what}`, or its peer is missing")

    behind = sum(row.is_behind() for row in compared)
    lines += [
        "",
        "Each row was measured on the same machine as the program that it's compared with.",
        f"A ratio below 1 means that the other program wins, which happens in {behind} of all"
        f" {len(compared)} comparisons.",
        f"See [Benchmarks]({PAGE}) for those results, their builds, and how to reproduce them.",
    ]
    if any(map(versions.newer_release, published.peer_versions())):
        lines.append("That page also lists programs that weren't tested at their latest release.")
    if any(row.mark() for row in eligible if row.what in README_ROWS):
        lines.append("† Measured while the machine was running other work.")
    return lines


def tables(rows: list[Row]) -> list[str]:
    """Each row at most once, and without its details, which the CSV file has."""
    brief = [replace(row, ours=main_figure(row.ours), peer=main_figure(row.peer)) for row in rows]
    behind = [row for row in brief if row.is_behind()]
    others = [row for row in brief if not (row.is_behind() or row.peer.startswith(BASELINES))]
    shown = [row for row in others if row.what in PAGE_ROWS]
    lines = report.table("Where a peer is ahead", behind) + report.table("Other results", shown)
    if any(row.mark() for row in behind + shown):
        lines += ["", "† Measured while the machine was running other work."]
    return lines


def write(published: Published) -> None:
    root, rows = published.root, published.rows()
    if not rows:
        raise Refusal("there are no results yet: run `bench/publish`")

    texts = {
        PAGE: with_section(root / PAGE, header(published) + tables(rows)),
        README: with_section(root / README, readme(rows, published)),
        CHART: report.chart(rows, LABELS),
    }
    for name, text in texts.items():
        (root / name).write_text(text)
    print(f"wrote {', '.join(texts)}")
    for row in rows:
        if row.mark() or row.ours.startswith(("not ", "–")):
            print(f"consider repeating `{row.benchmark}`: {row.what}{row.mark()}: {row.ours}")
