//! What a search through the logs asks for, and its form in a URL.

use jiff::Timestamp;
use pontoon_files::is_safe_file_name;
use pontoon_http::UrlQuery;
use pontoon_http::percent::encode;
use regex::bytes::{Regex, RegexBuilder};

const TEXT_BYTES_MAX: usize = 1_024;
const TAIL_MAX: usize = 100_000;
/// The time that a line takes grows with the size of a compiled expression.
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// A search in one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogQuery {
    pub namespace: String,
    /// A pod, an app or a stack. Empty for all.
    pub name: String,
    /// Whether the name is as a user has typed it, and the manager finds what it stands for.
    pub resolves_name: bool,
    /// Empty for all.
    pub container: String,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// A text that each line must have.
    pub grep: String,
    /// Whether the text is a regular expression.
    pub is_regex: bool,
    /// Whether ASCII letters of the text match in either case.
    pub ignores_case: bool,
    /// Only so many of the newest lines.
    pub tail: Option<usize>,
}

impl LogQuery {
    /// Reads the query of a URL.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let parameters: UrlQuery = UrlQuery::parse(text).ok_or("the query is not valid")?;
        let mut query = Self::default();
        for (name, value) in parameters.pairs() {
            query.set(name, value).map_err(|why| format!("{name:.40} {why}"))?;
        }

        query.pattern().map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => "the regular expression is too complex".to_owned(),
            // The lines before the last point at the mistake.
            error => {
                let text = error.to_string();
                let why = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
                format!("the regular expression is not valid: {why}")
            }
        })?;
        match is_safe_file_name(&query.namespace) {
            true => Ok(query),
            false => Err("namespace must be the name of a namespace".to_owned()),
        }
    }

    /// The text as a regular expression, if it is one. As in a browser, `\w` and `\d` are ASCII.
    pub(crate) fn pattern(&self) -> Result<Option<Regex>, regex::Error> {
        let mut builder = RegexBuilder::new(&self.grep);
        builder.unicode(false).case_insensitive(self.ignores_case).size_limit(PATTERN_BYTES_MAX);
        // A terminal ends each line with a carriage return.
        builder.multi_line(true).crlf(true);
        self.is_regex.then(|| builder.build()).transpose()
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        if value.len() > TEXT_BYTES_MAX || value.contains('\n') {
            return Err(format!("must be one line of up to {TEXT_BYTES_MAX} bytes"));
        }

        let time = || value.parse().map_err(|_| "must be a time such as 2026-01-31T12:00:00Z");
        let flag = || value.parse::<bool>().map_err(|_| "must be true or false");
        match name {
            "namespace" => value.clone_into(&mut self.namespace),
            "name" => value.clone_into(&mut self.name),
            "container" => value.clone_into(&mut self.container),
            "grep" => value.clone_into(&mut self.grep),
            "since" => self.since = Some(time()?),
            "until" => self.until = Some(time()?),
            "ignoreCase" => self.ignores_case = flag()?,
            "regex" => self.is_regex = flag()?,
            "resolve" => self.resolves_name = flag()?,
            "tail" => {
                let lines = value.parse().ok().filter(|lines| *lines <= TAIL_MAX);
                self.tail = Some(lines.ok_or(format!("must be a number up to {TAIL_MAX}"))?);
            }
            _ => return Err("is not a parameter of a search".to_owned()),
        }
        Ok(())
    }

    /// The query of a node's URL.
    #[must_use]
    pub fn to_url(&self) -> String {
        let all = [
            ("namespace", Some(self.namespace.clone())),
            ("name", Some(self.name.clone())),
            ("container", Some(self.container.clone())),
            ("grep", Some(self.grep.clone())),
            ("since", self.since.map(|time| time.to_string())),
            ("until", self.until.map(|time| time.to_string())),
            ("ignoreCase", Some(self.ignores_case.to_string())),
            // Nodes before 0.7.0 refuse it.
            ("regex", self.is_regex.then(|| true.to_string())),
            ("tail", self.tail.map(|lines| lines.to_string())),
        ];
        let given = all.into_iter().filter_map(|(name, value)| Some((name, value?)));
        Vec::from_iter(given.map(|(name, value)| format!("{name}={}", encode(&value)))).join("&")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn mistakes_are_named() {
        for (text, why) in [
            ("name=web", "namespace must be the name of a namespace"),
            ("namespace=..", "namespace must be the name of a namespace"),
            ("namespace=a&tail=100001", "tail must be a number up to 100000"),
            ("namespace=a&grep=a%0Ab", "grep must be one line of up to 1024 bytes"),
            (
                "namespace=a&grep=(&regex=true",
                "the regular expression is not valid: unclosed group",
            ),
            ("namespace=a&grep=a%7B9999%7D&regex=true", "the regular expression is too complex"),
            ("namespace=a&follow=true", "follow is not a parameter of a search"),
        ] {
            assert_eq!(LogQuery::parse(text).unwrap_err(), why);
        }
    }

    proptest! {
        #[test]
        fn a_query_survives_its_url(grep in ".{0,20}", ignores_case in any::<bool>()) {
            let (namespace, since) = ("shop".to_owned(), Some(Timestamp::UNIX_EPOCH));
            let query = LogQuery { namespace, grep, ignores_case, since, ..LogQuery::default() };
            prop_assert_eq!(LogQuery::parse(&query.to_url()), Ok(query));
        }
    }
}
