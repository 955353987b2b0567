"""The table of results: Pontoon's and the peer's, with their ratio. `docs/benchmarks.md` shows it as it is printed.

A cell is (number or list of numbers, text, others); `others.share` is the CPU usage of other processes meanwhile, in % of all cores.
"""

import json
import statistics

import report


def format_number(number):
    """A number with at least three significant digits, or a dash for None."""
    if number is None:
        return "–"
    return f"{number:,.0f}" if number >= 100 else f"{number:.3g}"


def joined(numbers):
    return " · ".join(map(format_number, numbers))


def summary(values, unit, others, worst=False):
    """A cell with the median of the samples, and their range or (`worst`) their maximum."""
    median = statistics.median(values)
    spread = f"worst {format_number(max(values))}" if worst else f"{format_number(min(values))}..{format_number(max(values))}"
    return median, f"{format_number(median)} {unit} ({spread}, n={len(values)})", others


def series(numbers, unit, others):
    """A cell with several results, such as those with 1, 16 and 64 clients."""
    return list(numbers), f"{joined(numbers)} {unit}", others


def combined(cells, unit):
    """A cell with the numbers of several, of which some can be None. None if all are."""
    present = [cell for cell in cells if cell]
    return series([cell and cell[0] for cell in cells], unit, present[0][2]) if present else None


def format_ratios(ours, peer, more_is_better):
    """The ratios of two cells, above 1 if Pontoon is better."""

    def ratio(number, other):
        if not number or not other:
            return "–"
        value = number / other if more_is_better else other / number
        return f"{value:.2f}" if value < 10 else f"{value:.0f}"

    numbers = (cell[0] if isinstance(cell[0], list) else [cell[0]] for cell in (ours, peer))
    return " · ".join(map(ratio, *numbers))


class Table:
    """The rows of the results. Each is printed and saved when it is added, so an interrupted run has results, too."""

    def __init__(self, path, started, origin):
        """`path` is the file with the rows of earlier runs, or None. `started` identifies this run; `origin` describes its program
        and machine."""
        self.path, self.run, self.benchmark, self.rows = path, {"started": started, "origin": origin}, None, []
        self.versions = []
        if path:
            path.touch()
            self.rows = [json.loads(line) for line in path.read_text().splitlines()]

    def add(self, what, ours, name="", peer=None, more_is_better=False):
        """Adds a row with Pontoon's cell and, if there is one, that of the peer `name`."""
        texts = {"what": what, "Pontoon": ours[1], "peer": "–", "ratio": "–"}
        if peer:
            texts |= {"peer": f"{name} {peer[1]}", "ratio": format_ratios(ours, peer, more_is_better)}
        share = round(max(cell[2].share for cell in (ours, peer) if cell))
        row = {"benchmark": self.benchmark, **self.run, **texts, "others": share, "versions": self.versions if peer else []}
        self.rows.append(row)
        if self.path:
            with self.path.open("a") as file:
                file.write(json.dumps(row) + "\n")
        print(f"   {' | '.join(texts.values())} | others' CPU {share} %", flush=True)

    def latest(self):
        """The rows of the last run of each benchmark."""
        last = {row["benchmark"]: row["started"] for row in self.rows}
        return [row for row in self.rows if row["started"] == last[row["benchmark"]]]

    def lines(self):
        return [report.Row(*(row[key] for key in ("benchmark", "what", "Pontoon", "peer", "ratio", "others"))) for row in self.latest()]

    def markdown(self, groups, is_short=False):
        """The tables, below the runs' origins. `groups` has the names of the benchmarks by title."""
        origins = {}
        for row in self.latest():
            origins.setdefault(row["origin"], {})[f"`{row['benchmark']}`"] = True
        header = [f"- {', '.join(names)}: {origin}" for origin, names in origins.items()]
        header = header if len(header) > 1 else list(origins)
        versions = {version for row in self.latest() for version in row.get("versions", [])}
        if versions:
            header += ["", f"Peers: {', '.join(sorted(versions, key=str.lower))}."]
        return "\n".join(header + report.markdown(self.lines(), groups, is_short))
