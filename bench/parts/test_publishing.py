"""The rules of `bench/publish`, with a stand-in for `bench/run` and a copy of the docs."""

import contextlib
import io
import json
import shutil
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import data
import pages
import publishing
from catalog import BENCHMARKS
from headlines import MEMORY_WITH_APPS
from published import ROWS, RUNS, Published, write_runs
from report import BASELINES
from results import CELLS, EXAMPLES, Refusal, Results, commit_of

WORKER = "an idle worker's daemons: RSS"


def row(benchmark, what, ratio="2.00", peer="restic 40 MB (n=3)", versions=()):
    cells = zip(CELLS, (benchmark, what, "20 MB (n=3)", peer, ratio, 0), strict=True)
    return dict(cells, started="2027-01-02T03:04:05", origin="x, `--runs 3`", versions=versions)


class Publishing(unittest.TestCase):
    def setUp(self):
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for directory in ("bench", "docs/images", "package"):
            (self.root / directory).mkdir(parents=True)
        for name in (pages.PAGE, pages.README):
            shutil.copy(publishing.ROOT / name, self.root / name)
        data.write(self.root / ROWS, [])
        write_runs(self.root / RUNS, [])
        self.published = Published(self.root)
        self.results = Results(self.root / "results")
        self.install()

    def install(self, commit="abc1234", **changed):
        files = dict.fromkeys(("pontoon", *EXAMPLES), commit)
        files["BUILD-INFO"] = f"commit: {commit}\nfunctions: in the order of use\n"
        package = self.root / "package"
        for name, content in (files | changed).items():
            (package / name).write_text(content)
        tarball = shutil.make_archive(package, "tar", self.root, "package")
        self.results.install(self.results.unpack(tarball), package)

    def measure(self, name, *rows, then="exit 0", minutes=5):
        script = f'printf %s "$0" > "${{3#--results=}}"; {then}'
        lines = "".join(json.dumps(row) + "\n" for row in rows)
        runner = ["sh", "-c", script, lines]
        return publishing.measure(name, runner, self.results, self.published, minutes)

    def written(self, name):
        pages.write(self.published)
        return (self.root / name).read_text()

    def test_a_benchmark_is_repeated_alone_on_a_newer_build(self):
        self.measure("etcd", row("etcd", "with 7 · 9 keys", "1.10 · 0.90", versions=["etcd 3.5"]))
        for name in ("backup", "memory"):
            self.measure(name, row(name, f"old {name}", "0.50"))
        rows = [row for row in self.published.rows() if row.benchmark != "backup"]
        memory, backup, etcd = self.published.runs()

        shutil.rmtree(self.results.dir)
        self.install("def5678")
        with mock.patch("versions.machine", return_value="another machine"):
            self.measure("backup", row("backup", "new backup", "0.70", versions=["restic 0.20"]))

        self.assertEqual([row for row in self.published.rows() if row.benchmark != "backup"], rows)
        first, new, last = self.published.runs()
        self.assertEqual((first, last), (memory, etcd))
        self.assertEqual((new.commit, new.machine), ("def5678", "another machine"))
        self.assertEqual((new.date, new.options), ("2027-01-02", "--runs 3"))
        self.assertEqual(new.peers, "restic 0.20")
        self.assertNotEqual(new.sha256, backup.sha256)

        page = self.written(pages.PAGE)
        self.assertIn("commit def5678 for `backup`; commit abc1234 for all other rows.", page)
        names = ["old memory", "with 9 keys", "new backup", "old backup"]
        self.assertEqual([name for name in names if name in page], names[:-1])

    def test_only_benchmarks_without_rows_of_the_build_are_due(self):
        self.measure("backup", row("backup", "old"))
        self.install("def5678")
        self.measure("memory", row("memory", "new"))
        with mock.patch("publishing.have_same_sources", str.__eq__):
            due = publishing.due(self.published, "def5678")
        self.assertEqual(set(BENCHMARKS) - set(due), {"memory"})

    def test_each_published_row_has_its_run(self):
        published = Published(publishing.ROOT)
        names = {run.benchmark for run in published.runs()}
        self.assertEqual({row.benchmark for row in published.rows()}, names)

    def test_only_a_package_names_its_commit(self):
        with self.assertRaisesRegex(Refusal, "does not name its build"):
            self.install(**{"BUILD-INFO": "Made from an existing binary."})
        self.assertEqual(commit_of(self.results.bin), "abc1234")
        (self.results.bin / "BUILD-INFO").write_text("Made from an existing binary.")
        self.assertEqual(commit_of(self.results.bin), "unknown")
        (self.results.bin / "BUILD-INFO").unlink()
        self.assertEqual(commit_of(self.results.bin), "unknown")

    def test_only_a_complete_attempt_replaces_results(self):
        self.assertTrue(self.measure("backup", row("backup", "first")))
        self.assertFalse(self.measure("backup", row("backup", "failed"), then="exit 1"))
        self.assertFalse(self.measure("backup", then="exec sleep 600", minutes=0.001))
        self.assertFalse(self.measure("backup", row("backup", "alone", "–", "–")))
        self.assertFalse(self.measure("sampler"))
        self.assertEqual([row.what for row in self.published.rows()], ["first"])

        self.assertTrue(self.measure("backup", row("backup", "second")))
        self.assertEqual([row.what for row in self.published.rows()], ["second"])
        self.assertEqual(set(BENCHMARKS) - set(self.published.missing()), {"backup"})

    def test_the_page_has_each_row_in_which_a_peer_is_ahead(self):
        self.measure("backup", row("backup", "a rare loss", "0.99"), row("backup", "a rare win"))
        self.measure("etcd", row("etcd", "with 7 · 9 keys", "1.10 · 0.90"))
        page = self.written(pages.PAGE)

        shown = ["a rare loss", "with 9 keys"]
        names = [*shown, "a rare win", "with 7 keys"]
        self.assertEqual([name for name in names if name in page], shown)
        self.assertEqual([name for name in names if name in self.written(ROWS)], names)
        self.assertIn("in 2 of all 4 comparisons", self.written(pages.README))

    def test_the_page_names_what_is_old_or_missing(self):
        self.measure("etcd", row("etcd", "puts", versions=["etcd 3.4.30", "Consul 1.100.0"]))
        page = self.written(pages.PAGE)
        self.assertRegex(page, r"Old peers.*: etcd 3.4.30 \([\d.]+\)\.\n")
        self.assertRegex(page, "Not measured,.*`replication`")

    def test_no_row_of_the_readme_vanishes(self):
        for name in BENCHMARKS[1:]:
            self.measure(name, row(name, "renamed"))
        self.assertIn("one core | not measured |", self.written(pages.README))

        self.measure(BENCHMARKS[0], row(BENCHMARKS[0], "renamed"))
        with self.assertRaisesRegex(Refusal, "no benchmark has the README's row"):
            self.written(pages.README)

    def test_only_the_listed_rows_of_the_readme_may_lack_a_peer(self):
        proxy = "proxy on one core: a browser's headers, with access logs"
        self.measure("apps", row("apps", MEMORY_WITH_APPS, "–", "–"), row("apps", WORKER, "–", "–"))
        self.measure("proxy", row("proxy", proxy, peer=f"{BASELINES[0]} 40 MB"))
        readme = self.written(pages.README)

        self.assertIn("ten apps and backups (RSS) | 20 MB | – | – |", readme)
        self.assertIn("idle worker (RSS) | not measured |", readme)
        self.assertIn("one core | not measured |", readme)

    def test_the_text_around_the_results_stays(self):
        before = (self.root / pages.README).read_text()
        self.measure("memory", row("memory", WORKER))
        after = self.written(pages.README)

        self.assertIn("| 20 MB | restic: 40 MB | 2.00 |", after)
        self.assertEqual(after.split(pages.BEGIN)[0], before.split(pages.BEGIN)[0])
        self.assertEqual(after.split(pages.END)[1], before.split(pages.END)[1])
        self.assertEqual(self.written(pages.README), after)


if __name__ == "__main__":
    unittest.main()
