//! Chooses the release series of a language, such as Node 24 or Python 3.13. The tag of a series
//! names its newest release, so the rest of a version is dropped.

use std::cmp::Ordering;

use crate::project::{Project, RecipeResult};

const OPERATORS: [char; 6] = ['<', '>', '=', '^', '~', '!'];

pub(crate) struct Language {
    pub name: &'static str,
    /// In the order of preference. The first is the default, and the last the oldest that works.
    pub series: &'static [&'static str],
    /// The files that have only a version.
    pub files: &'static [&'static str],
    /// Its names in the files of asdf and mise.
    pub tools: &'static [&'static str],
    /// Names that stand for a series. An empty series leaves the choice open.
    pub aliases: &'static [(&'static str, &'static str)],
}

impl Language {
    /// The series that the project pins, or else one in its `range`: the remembered one if it can.
    pub(crate) fn choose(
        &self,
        project: &Project<'_>,
        range: &str,
        remembered: &str,
    ) -> RecipeResult<String> {
        let name = self.name;
        if let Some((file, pin)) = self.pin(project)? {
            let series = self.series_of(&pin).ok_or_else(|| self.unsupported(&pin))?;
            if !allows(range, &series) {
                return Err(format!(
                    "{file} has {name} {pin}, but the project requires {range}; make them agree"
                ));
            }
            return Ok(series);
        }

        // The range may name a series that is newer than this program.
        let named = range.trim_start_matches(OPERATORS);
        let candidates = [remembered].into_iter().chain(self.series.iter().copied()).chain([named]);
        let mut candidates = candidates.filter_map(|version| self.series_of(version));
        candidates.find(|series| allows(range, series)).ok_or_else(|| self.unsupported(range))
    }

    fn oldest(&self) -> &str {
        self.series.last().expect("a language has a series")
    }

    fn unsupported(&self, version: &str) -> String {
        let (name, oldest) = (self.name, self.oldest());
        format!("the project asks for {name} {version:?}; name a version from {oldest} on")
    }

    fn series_of(&self, version: &str) -> Option<String> {
        let (numbers, oldest) = (numbers(version), numbers(self.oldest()));
        let series = numbers.get(..oldest.len()).filter(|series| **series >= *oldest)?;
        Some(Vec::from_iter(series.iter().map(u32::to_string)).join("."))
    }

    /// The first file that names a version, and that version.
    pub(crate) fn pin(
        &self,
        project: &Project<'_>,
    ) -> RecipeResult<Option<(&'static str, String)>> {
        for file in self.files.iter().chain(&[".tool-versions", "mise.toml"]) {
            let text = project.text(file)?.to_lowercase().replace(['=', '"', '\''], " ");
            let pin = text.lines().find_map(|line| {
                let mut words = line.split('#').next()?.split_whitespace();
                let is_ours = self.files.contains(file) || self.tools.contains(&words.next()?);
                words.next().filter(|_| is_ours)
            });

            let Some(pin) = pin else { continue };
            let alias = self.aliases.iter().find(|(alias, _)| *alias == pin);
            let number = pin.trim_start_matches("python-").trim_start_matches("ruby-");
            let pin = alias.map_or(number, |(_, series)| series);
            if !pin.is_empty() {
                return Ok(Some((file, pin.to_owned())));
            }
        }
        Ok(None)
    }
}

/// The numbers with which a version begins.
pub(crate) fn numbers(version: &str) -> Vec<u32> {
    let version = version.trim().trim_start_matches('v').split([' ', ',']).next().unwrap_or("");
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

/// Whether a series has a version in a range of npm, Poetry or PEP 440.
pub(crate) fn allows(range: &str, series: &str) -> bool {
    let series = numbers(series);
    range.split("||").any(|conditions| {
        let conditions = match conditions.split_once(" - ") {
            Some((lowest, highest)) => format!(">={lowest} <={highest}"),
            None => conditions.replace(',', " "),
        };

        let mut words = conditions.split_whitespace();
        while let Some(word) = words.next() {
            let bound = word.trim_start_matches(OPERATORS);
            let operator = &word[..word.len() - bound.len()];
            let bound = if bound.is_empty() { words.next().unwrap_or("") } else { bound };
            if !meets(&series, operator, &numbers(bound)) {
                return false;
            }
        }
        true
    })
}

fn meets(series: &[u32], operator: &str, bound: &[u32]) -> bool {
    let shared = series.len().min(bound.len());
    let order = series[..shared].cmp(&bound[..shared]);
    let finer = &bound[shared..];
    let agrees =
        |count: usize| series.iter().zip(bound).take(count).all(|(own, other)| own == other);

    match (operator, order) {
        (">" | "!=", Ordering::Equal) => !finer.is_empty(),
        ("<", Ordering::Equal) => finer.iter().any(|number| *number > 0),
        ("^", Ordering::Greater) => agrees(1),
        ("~=", Ordering::Greater) => agrees(bound.len() - 1),
        (_, Ordering::Equal)
        | (">" | ">=" | "!=", Ordering::Greater)
        | ("<" | "<=" | "!=", Ordering::Less) => true,
        _ => false,
    }
}
