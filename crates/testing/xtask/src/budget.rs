//! Compares what the parts of a run took with the recorded times, and names what has grown.
//!
//! Nothing fails for being slow: computers differ, and so does their load.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use crate::cost::Cost;

/// The recorded times, from the root of the workspace. The harness of the cluster tests reads them,
/// too.
pub(crate) const RECORDED: &str = ".ci/times.txt";
const HEADER: &str =
    "# Seconds of wall and CPU time. To renew them, copy times.txt from the build directory.\n";

/// The time of these steps depends on what earlier runs have left.
const CACHED_STEPS: [&str; 4] = ["setup", "build", "clippy", "lab::runtime"];
/// A part has grown if it takes this many times as long as expected, and the seconds below more.
const GROWTH_FACTOR: f64 = 1.5;
const GROWTH_CPU_SECONDS: f64 = 5.0;
const GROWTH_WALL_SECONDS: f64 = 60.0;
/// Parts with less CPU time say too little about the speed of a computer.
const TELLING_CPU_SECONDS: u64 = 5;

/// A step of a task (its kind is the task's name), a `unit` test program, or a `scenario`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Part {
    pub(crate) kind: String,
    pub(crate) name: String,
}

impl Part {
    pub(crate) fn new(kind: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), name: name.to_owned() }
    }
}

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Times(pub(crate) BTreeMap<Part, Cost>);

impl Times {
    /// A missing file has no times.
    pub(crate) fn read(file: &Path) -> Self {
        Self::parse(&fs::read_to_string(file).unwrap_or_default())
    }

    /// A line has the wall time, the CPU time, the kind and the name.
    fn parse(text: &str) -> Self {
        let row = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let [wall, cpu, kind, name @ ..] = words.as_slice() else { return None };
            Some((Part::new(kind, &name.join(" ")), Cost::parse(wall, cpu)?))
        };
        Self(text.lines().filter_map(row).collect())
    }

    /// Writes these times to a file. It keeps its times of other kinds.
    pub(crate) fn save(&self, file: &Path) -> Result<()> {
        let kinds: BTreeSet<&str> = self.0.keys().map(|part| part.kind.as_str()).collect();
        let Self(mut all) = Self::read(file);
        all.retain(|part, _| !kinds.contains(part.kind.as_str()));
        all.extend(self.0.clone());

        let line = |(part, cost): (&Part, &Cost)| {
            format!("{}  {:<8}  {}\n", cost.columns(), part.kind, part.name)
        };
        let lines: String = all.iter().map(line).collect();
        fs::write(file, format!("{HEADER}{lines}"))
            .with_context(|| format!("cannot write {}", file.display()))
    }

    /// A table with these times beside the recorded ones: the longest of each kind come first.
    pub(crate) fn table(&self, recorded: &Self) -> String {
        let mut parts: Vec<_> = self.0.iter().collect();
        parts.sort_by_key(|(part, cost)| (&part.kind, std::cmp::Reverse(cost.wall)));

        let row = |(part, cost): (&Part, &Cost)| {
            let before = recorded.0.get(part).map(|cost| cost.columns()).unwrap_or_default();
            format!("{}   {before:>11}   {:<8}  {}\n", cost.columns(), part.kind, part.name)
        };
        let rows: String = parts.into_iter().map(row).collect();
        format!("   this run      recorded\n wall   CPU    wall   CPU\n{rows}")
    }

    /// A line for each part that is new or takes much longer than recorded. If most parts are
    /// slower, as on another computer, one line says so, and the others allow for that.
    pub(crate) fn growth(&self, recorded: &Self) -> Vec<String> {
        let slowdown = self.typical_slowdown(recorded);
        let exceeds = |now: u64, before: u64, margin: f64| {
            now as f64 > before as f64 * slowdown * GROWTH_FACTOR + margin
        };
        let has_grown = |now: &Cost, before: Cost| {
            let cpu = now.cpu.zip(before.cpu);
            cpu.is_some_and(|(now, before)| exceeds(now, before, GROWTH_CPU_SECONDS))
                || exceeds(now.wall, before.wall, GROWTH_WALL_SECONDS)
        };

        let mut lines = Vec::new();
        if slowdown > 1.2 {
            lines.push(format!("Most parts need {slowdown:.1} times their recorded CPU time."));
        }
        for (part, cost) in self.judged() {
            let (word, before) = match recorded.0.get(part) {
                Some(before) => ("grown", *before),
                None => ("new", Cost { wall: 0, cpu: Some(0) }),
            };
            if has_grown(cost, before) {
                lines.push(format!("{word}: {} {}", part.kind, part.name));
            }
        }
        lines
    }

    /// The median of the CPU times, each divided by its recorded one; 1 with too few parts.
    fn typical_slowdown(&self, recorded: &Self) -> f64 {
        let ratio = |(part, cost): (&Part, &Cost)| {
            let before = recorded.0.get(part)?.cpu.filter(|cpu| *cpu >= TELLING_CPU_SECONDS)?;
            Some(cost.cpu? as f64 / before as f64)
        };
        let mut ratios: Vec<f64> = self.judged().filter_map(ratio).collect();
        ratios.sort_by(f64::total_cmp);

        if ratios.len() < 3 { 1.0 } else { ratios[ratios.len() / 2] }
    }

    fn judged(&self) -> impl Iterator<Item = (&Part, &Cost)> {
        self.0.iter().filter(|(part, _)| !CACHED_STEPS.contains(&part.name.as_str()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "100 10 scenario a\n100 20 scenario b\n100 30 scenario c\n\
                          100 40 scenario d\n5 5 test build";

    fn growth(now: &str) -> Vec<String> {
        Times::parse(now).growth(&Times::parse(BEFORE))
    }

    #[test]
    fn more_work_longer_waits_and_new_parts_are_named() {
        let now = "100 25 scenario a\n300 20 scenario b\n130 31 scenario c\n100 40 scenario d\n\
                   20 9 scenario e\n1 1 scenario f\n900 900 test build";

        assert_eq!(growth(now), ["grown: scenario a", "grown: scenario b", "new: scenario e"]);
        assert_eq!(growth(BEFORE), [""; 0]);
    }

    #[test]
    fn a_slower_computer_is_told_from_a_slower_part() {
        let now = "150 20 scenario a\n150 40 scenario b\n150 60 scenario c\n150 200 scenario d";

        let expected = ["Most parts need 2.0 times their recorded CPU time.", "grown: scenario d"];
        assert_eq!(growth(now), expected);
    }

    #[test]
    fn the_table_has_both_times_and_the_longest_part_first() {
        let table = Times::parse("7 3 scenario a\n90 - scenario e").table(&Times::parse(BEFORE));

        let rows: Vec<&str> = table.lines().skip(2).collect();
        let expected =
            ["   90     -                 scenario  e", "    7     3     100    10   scenario  a"];
        assert_eq!(rows, expected);
    }

    #[test]
    fn a_run_replaces_the_saved_times_of_its_kinds() {
        let file = tempfile::NamedTempFile::new().unwrap();
        Times::parse("1 2 lint clippy\n3 4 scenario gone").save(file.path()).unwrap();

        Times::parse("5 - scenario a\n6 7 test unit tests").save(file.path()).unwrap();

        let expected = Times::parse("1 2 lint clippy\n5 - scenario a\n6 7 test unit tests");
        assert_eq!(Times::read(file.path()), expected);
        assert!(expected.0.contains_key(&Part::new("test", "unit tests")));
    }
}
