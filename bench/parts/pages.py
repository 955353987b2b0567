"""Writes results into the docs: the benchmarks page, its CSV file and chart, and the README."""

import re
from dataclasses import replace
from pathlib import Path

import data
import report
import versions
from catalog import GROUPS, LABELS
from headlines import PAGE_ROWS, README_ROWS, WITHOUT_PEER
from report import BASELINES, Row
from results import Refusal, Results, build_info

PAGE, README = "docs/benchmarks.md", "README.md"
CSV, CHART = "docs/benchmarks.csv", "docs/images/benchmarks.svg"
BEGIN, END = "<!-- bench/publish writes from here -->", "<!-- to here -->"
CELLS = ("benchmark", "what", "Pontoon", "peer", "ratio", "others")


def with_section(file: Path, lines: list[str]) -> str:
    """The file's text, with these lines between its markers."""
    before, _, rest = file.read_text().partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise Refusal(f"{file} lacks the lines {BEGIN} and {END}")
    return "\n".join([before + BEGIN, "", *lines, "", END + after])


def header(results: Results) -> list[str]:
    """What was measured, where, when, and how."""
    rows, origin, info = results.rows(), results.origin(), build_info(results.bin)
    dates = " and ".join(sorted({row["started"][:10] for row in rows}))
    peers = results.peer_versions()
    guided = "with" if info.get("profile-guided") == "yes" else "without"
    lines = [
        f"- **Build:** the package of commit {info['commit']}, {guided} profile-guided"
        f" optimization, and with its functions {info['functions']}."
        f" The binary's SHA-256 begins with {origin['pontoon'][:12]}.",
        f"- **Machine:** {origin['machine']}, on {dates}.",
        f"- **Peers:** {', '.join(peers)}.",
    ]

    old = [f"{peer} ({newer})" for peer in peers if (newer := versions.newer_release(peer))]
    if old:
        lines.append(f"- **Old peers,** with a newer release that exists: {', '.join(old)}.")

    # `bench/run` ends its description of a run with the options that are not its defaults.
    options = {row["benchmark"]: "".join(re.findall(r"`.*`$", row["origin"])) for row in rows}
    usual = max(options.values(), key=list(options.values()).count)
    unusual = [f"for `{name}` {own or 'none'}" for name, own in options.items() if own != usual]
    lines.append(f"- **Options:** {'; '.join([usual or 'none', *unusual])}.")

    if missing := [f"`{name}`" for name in results.missing()]:
        lines.append(f"- **Not measured,** so a peer may be ahead there: {', '.join(missing)}.")
    return lines


def main_figure(cell: str) -> str:
    """A cell without its details: `12 ms` for `12 ms (9..15, n=5)`."""
    return cell.partition(" (")[0]


def readme(rows: list[Row], results: Results) -> list[str]:
    compared = [row for row in rows if row.ratios()]
    eligible = compared + [row for row in rows if row.what in WITHOUT_PEER]
    lines = ["| | Pontoon | Compared with | Ratio |", "|---|---|---|---|"]
    for what, name in README_ROWS.items():
        if row := next((row for row in eligible if row.what == what), None):
            peer = re.sub(r" (?=\d)", ": ", main_figure(row.peer), count=1)
            lines.append(f"| {name}{row.mark()} | {main_figure(row.ours)} | {peer} | {row.ratio} |")
        elif results.missing():
            lines.append(f"| {name} | not measured | | |")
        else:
            raise Refusal(f"no benchmark has the README's row `{what}`, or its peer is missing")

    behind = sum(row.is_behind() for row in compared)
    lines += [
        "",
        f"All rows were measured with one build on one machine ({results.origin()['machine']}).",
        f"A ratio below 1 means that the other program wins, which happens in {behind} of all"
        f" {len(compared)} comparisons.",
        f"See [Benchmarks]({PAGE}) for those results and how to reproduce them.",
    ]
    if any(map(versions.newer_release, results.peer_versions())):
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


def write(root: Path, results: Results) -> None:
    rows = report.in_order([Row(*(row[key] for key in CELLS)) for row in results.rows()], GROUPS)
    if not rows:
        raise Refusal(f"there are no results in {results.dir}")

    texts = {
        PAGE: with_section(root / PAGE, header(results) + tables(rows)),
        README: with_section(root / README, readme(rows, results)),
        CHART: report.chart(rows, LABELS),
    }
    for name, text in texts.items():
        (root / name).write_text(text)
    data.write(root / CSV, rows)
    print(f"wrote {', '.join(texts)} and {CSV}")
    for row in rows:
        if row.mark() or row.ours.startswith(("not ", "–")):
            print(f"consider repeating `{row.benchmark}`: {row.what}{row.mark()}: {row.ours}")
