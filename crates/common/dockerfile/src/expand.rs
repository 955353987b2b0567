//! Expands variables in a word and removes its quotes, much as a shell does.

use std::iter::Peekable;
use std::str::Chars;

use regex::{NoExpand, Regex};

use crate::budget::Budget;

/// The size of the longest result. Each `ENV A=$A$A` doubles a value.
const RESULT_BYTES_MAX: usize = 1 << 20;
/// How deeply `${…}` can be nested.
const DEPTH_MAX: usize = 32;
/// What the compilation of a pattern counts in the budget.
const PATTERN_BYTES: usize = 8 << 10;
const TOO_LONG: &str = "a value is longer than 1 MiB";
const NO_BRACE: &str = "a ${ is not closed";

/// Variables, in the order in which they were first set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Variables {
    values: Vec<(String, String)>,
    /// It pays for each use of a variable.
    pub budget: Budget,
}

impl Variables {
    pub(crate) fn new(budget: Budget) -> Self {
        Self { values: Vec::new(), budget }
    }

    /// Like [`Self::get`], and charges the search and the value.
    pub(crate) fn fetch(&self, name: &str) -> Result<Option<&str>, String> {
        let value = self.get(name);
        self.budget.charge(self.values.len() + value.map_or(0, str::len)).map(|()| value)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.values.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) {
        match self.values.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => value.clone_into(known),
            None => self.values.push((name.to_owned(), value.to_owned())),
        }
    }

    /// Sets each `NAME=VALUE`.
    pub(crate) fn set_all(&mut self, assignments: &[String]) {
        for assignment in assignments {
            let (name, value) = assignment.split_once('=').unwrap_or((assignment, ""));
            self.set(name, value);
        }
    }

    /// `NAME=VALUE` each.
    pub(crate) fn assignments(&self) -> Vec<String> {
        self.values.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.values
            .iter()
            .map(|(name, value)| size_of::<(String, String)>() + name.len() + value.len())
            .sum()
    }

    /// Expands a word.
    pub(crate) fn expand(&self, word: &str, escape: char) -> Result<String, String> {
        let rest = word.chars().peekable();
        Expansion { variables: self, rest, escape, has_quotes: true, depth: 0 }.until(None, false)
    }

    /// Expands the text of a heredoc, in which quotes are ordinary characters.
    pub(crate) fn expand_text(&self, text: &str) -> Result<String, String> {
        let (rest, escape) = (text.chars().peekable(), '\\');
        Expansion { variables: self, rest, escape, has_quotes: false, depth: 0 }.until(None, false)
    }
}

struct Expansion<'a> {
    variables: &'a Variables,
    rest: Peekable<Chars<'a>>,
    escape: char,
    has_quotes: bool,
    depth: usize,
}

impl Expansion<'_> {
    /// Expands up to the character `end`, which is dropped. A pattern keeps its escapes.
    fn until(&mut self, end: Option<char>, is_pattern: bool) -> Result<String, String> {
        let mut result = String::new();
        while let Some(character) = self.rest.next() {
            match character {
                _ if Some(character) == end => return Ok(result),
                '$' => result.push_str(&self.variable()?),
                '\'' | '"' if self.has_quotes => self.quoted(character, &mut result)?,
                _ if character == self.escape => {
                    result.extend(is_pattern.then_some('\\'));
                    result.extend(self.rest.next());
                }
                _ => result.push(character),
            }
            check_length(result.len())?;
        }
        if end.is_some() { Err(NO_BRACE.to_owned()) } else { Ok(result) }
    }

    fn quoted(&mut self, quote: char, result: &mut String) -> Result<(), String> {
        let escape = self.escape;
        while let Some(character) = self.rest.next() {
            match character {
                _ if character == quote => return Ok(()),
                _ if quote == '\'' => result.push(character),
                '$' => result.push_str(&self.variable()?),
                _ if character == escape => {
                    let escaped = self.rest.next_if(|next| ['"', '$', escape].contains(next));
                    result.push(escaped.unwrap_or(character));
                }
                _ => result.push(character),
            }
            check_length(result.len())?;
        }
        Err(format!("a quote is not closed: {quote}"))
    }

    /// Expands what follows a `$`.
    fn variable(&mut self) -> Result<String, String> {
        if self.rest.next_if_eq(&'{').is_none() {
            let name = self.name();
            let value = if name.is_empty() { Some("$") } else { self.variables.fetch(&name)? };
            return Ok(value.unwrap_or_default().to_owned());
        }

        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(format!("variables are nested more than {DEPTH_MAX} deep"));
        }
        let value = self.braced()?;
        self.depth -= 1;
        self.variables.budget.charge(value.len()).map(|()| value)
    }

    fn name(&mut self) -> String {
        if let Some(special) = self.rest.next_if(|next| "@*#?-$!".contains(*next)) {
            return special.to_string();
        }

        let is_number = self.rest.peek().is_some_and(char::is_ascii_digit);
        let belongs = |next: &char| match is_number {
            true => next.is_ascii_digit(),
            false => next.is_alphanumeric() || *next == '_',
        };
        std::iter::from_fn(|| self.rest.next_if(belongs)).collect()
    }

    /// Expands what follows a `${`.
    fn braced(&mut self) -> Result<String, String> {
        let name = self.name();
        let has_colon = self.rest.next_if_eq(&':').is_some();
        let operator = self.rest.next().ok_or(NO_BRACE)?;
        if name.is_empty() {
            return Err("a ${ is not followed by a name".to_owned());
        }

        let value = self.variables.fetch(&name)?.filter(|value| !has_colon || !value.is_empty());
        let text = value.unwrap_or_default();
        if matches!(operator, '#' | '%' | '/') {
            self.variables.budget.charge(PATTERN_BYTES)?;
        }

        match (operator, has_colon) {
            ('}', false) => Ok(text.to_owned()),
            ('-', _) => self.until(Some('}'), false).map(|word| value.map_or(word, str::to_owned)),
            ('+', _) => Ok(value.and(Some(self.until(Some('}'), false)?)).unwrap_or_default()),
            ('?', _) => match (self.until(Some('}'), false)?, value) {
                (_, Some(value)) => Ok(value.to_owned()),
                (why, None) if why.is_empty() => Err(format!("{name} must have a value")),
                (why, None) => Err(format!("{name}: {why}")),
            },
            ('#' | '%', false) => {
                let is_longest = self.rest.next_if_eq(&operator).is_some();
                trim(text, &self.until(Some('}'), true)?, operator == '#', is_longest)
            }
            ('/', false) => {
                let is_global = self.rest.next_if_eq(&'/').is_some();
                let pattern = self.until(Some('/'), true)?;
                replace(text, &pattern, &self.until(Some('}'), true)?, is_global)
            }
            _ => Err(format!(
                "the form of ${{{name}…}} is not supported; use :-, :+, :?, #, % or / after the name"
            )),
        }
    }
}

fn check_length(length: usize) -> Result<(), String> {
    if length > RESULT_BYTES_MAX { Err(TOO_LONG.to_owned()) } else { Ok(()) }
}

/// Removes the prefix or the suffix that matches a pattern.
fn trim(value: &str, pattern: &str, is_prefix: bool, is_longest: bool) -> Result<String, String> {
    let expression = match (is_prefix, is_longest) {
        (true, true) => format!("^{}(.*)", translate(pattern, ".*")),
        (true, false) => format!("^{}(.*)", translate(pattern, ".*?")),
        (false, true) => format!("^(.*?){}$", translate(pattern, ".*")),
        (false, false) => format!("^(.*){}$", translate(pattern, ".*")),
    };

    let kept = compile(&expression)?.captures(value).and_then(|groups| groups.get(1));
    Ok(kept.map_or(value, |kept| kept.as_str()).to_owned())
}

fn replace(value: &str, pattern: &str, new: &str, is_global: bool) -> Result<String, String> {
    let expression = compile(&translate(pattern, ".*"))?;
    let count = if is_global { expression.find_iter(value).count() } else { 1 };
    check_length(count.saturating_mul(new.len()))?;

    Ok(expression.replacen(value, count, NoExpand(new)).into_owned())
}

/// The regular expression of a shell's pattern. `star` stands for `*`.
fn translate(pattern: &str, star: &str) -> String {
    let mut expression = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        let literal = match character {
            '*' | '?' => {
                expression.push_str(if character == '*' { star } else { "." });
                continue;
            }
            '\\' => characters.next().unwrap_or(character),
            other => other,
        };
        expression.push_str(&regex::escape(literal.encode_utf8(&mut [0; 4])));
    }
    expression
}

fn compile(expression: &str) -> Result<Regex, String> {
    let too_long = || "a pattern is longer than 1,000 characters".to_owned();
    if expression.len() > 1_000 {
        return Err(too_long());
    }
    Regex::new(&format!("(?s){expression}")).map_err(|_| too_long())
}
