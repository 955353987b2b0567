//! Patterns for paths: those of `.dockerignore` and `COPY --exclude`, and the wildcards of sources.

use regex::bytes::Regex;

const PATTERNS_MAX: usize = 10_000;

/// A path without `.`, `..` and empty parts, and without a slash at either end. `..` stops at the
/// top.
#[must_use]
pub fn clean_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// The clean, absolute form of a path that may be relative to `directory`.
pub(crate) fn absolute(directory: &str, path: &str) -> String {
    let directory = if path.starts_with('/') { "" } else { directory };
    format!("/{}", clean_path(&format!("{directory}/{path}")))
}

/// A pattern with `*`, `?`, `[…]` and `**`, which must match a whole path.
#[derive(Clone, Debug)]
pub enum Wildcard {
    Literal(String),
    Expression(Regex),
}

impl Wildcard {
    /// # Errors
    /// If a `[` is not closed.
    pub fn new(pattern: &str) -> Result<Self, String> {
        if !pattern.contains(['*', '?', '[', '\\']) {
            return Ok(Self::Literal(pattern.to_owned()));
        }

        let expression = translate(pattern).and_then(|text| Regex::new(&text).ok());
        expression
            .map(Self::Expression)
            .ok_or_else(|| format!("{pattern:?} is not a valid pattern"))
    }

    #[must_use]
    pub fn matches(&self, path: &[u8]) -> bool {
        match self {
            Self::Literal(literal) => literal.as_bytes() == path,
            Self::Expression(expression) => expression.is_match(path),
        }
    }
}

fn translate(pattern: &str) -> Option<String> {
    let literal = |character: char| format!("\\x{{{:x}}}", u32::from(character));
    let mut expression = "(?s)^".to_owned();
    let mut rest = pattern.chars().peekable();
    while let Some(character) = rest.next() {
        match character {
            '*' if rest.next_if_eq(&'*').is_some() => {
                let is_first = expression.ends_with('^');
                let has_slash = rest.next_if_eq(&'/').is_some();
                let is_any = rest.peek().is_none() || (is_first && !has_slash);
                expression.push_str(if is_any { "(?-u:.)*" } else { "(?:(?-u:.)*/)?" });
            }
            '*' => expression.push_str("(?-u:[^/])*"),
            '?' => expression.push_str("[^/]"),
            '\\' => expression.push_str(&literal(rest.next()?)),
            '[' => {
                expression.push('[');
                expression.extend(rest.next_if_eq(&'^'));
                loop {
                    match rest.next()? {
                        ']' => break expression.push(']'),
                        '-' => expression.push('-'),
                        '\\' => expression.push_str(&literal(rest.next()?)),
                        member => expression.push_str(&literal(member)),
                    }
                }
            }
            other => expression.push_str(&literal(other)),
        }
    }
    Some(expression + "$")
}

/// A list of patterns. One that begins with `!` is an exception, and the last match decides.
#[derive(Clone, Debug, Default)]
pub struct Patterns {
    texts: Vec<String>,
    /// Each with whether it is an exception.
    wildcards: Vec<(Wildcard, bool)>,
}

impl Patterns {
    /// # Errors
    /// If a pattern is invalid.
    pub fn new<'t>(patterns: impl IntoIterator<Item = &'t str>) -> Result<Self, String> {
        let mut all = Self::default();
        for pattern in patterns.into_iter().map(str::trim) {
            let path = pattern.strip_prefix('!').map_or(pattern, str::trim_start);
            let (path, is_exception) = (clean_path(path), pattern.starts_with('!'));
            if path.is_empty() {
                continue;
            }
            if all.texts.len() == PATTERNS_MAX {
                return Err("there are more than 10,000 patterns".to_owned());
            }

            all.wildcards.push((Wildcard::new(&path)?, is_exception));
            all.texts.push(if is_exception { format!("!{path}") } else { path });
        }
        Ok(all)
    }

    /// Parses a `.dockerignore`.
    ///
    /// # Errors
    /// If a pattern is invalid.
    pub fn of_ignore_file(text: &str) -> Result<Self, String> {
        let lines = pontoon_text::without_byte_order_mark(text).lines();
        Self::new(lines.filter(|line| !line.starts_with('#')))
    }

    /// The patterns in their clean form.
    #[must_use]
    pub fn texts(&self) -> &[String] {
        &self.texts
    }

    /// Whether a relative path matches, itself or by a directory above it.
    #[must_use]
    pub fn matches(&self, path: &[u8]) -> bool {
        let ends = || (0..path.len()).filter(|end| path[*end] == b'/').chain([path.len()]);
        let mut newest_first = self.wildcards.iter().rev();
        let last = newest_first.find(|(one, _)| ends().any(|end| one.matches(&path[..end])));
        last.is_some_and(|(_, is_exception)| !is_exception)
    }

    /// Whether an exception can apply to something below this directory.
    #[must_use]
    pub fn has_exception_below(&self, directory: &[u8]) -> bool {
        let can_apply = |exception: &str| {
            let mut parts = exception.split('/').zip(directory.split(|byte| *byte == b'/'));
            let differing = parts.find(|(part, name)| part.as_bytes() != *name);
            differing.is_none_or(|(part, _)| part.contains(['*', '?', '[', '\\']))
        };
        self.texts.iter().filter_map(|text| text.strip_prefix('!')).any(can_apply)
    }
}
