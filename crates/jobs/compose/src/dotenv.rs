//! Parses files with variables: `.env`, and those in `env_file`. As in Compose, values can be
//! quoted, and variables in them are expanded except in single quotes.

// `.env` is usually not in Git, so production would get the values of whoever deployed last. We
// can't stop reading it, because one person with one file and a CI job that writes it are both
// correct. So stack variables act as its last lines, and each version records its checkout, so that
// the plan can question another checkout's values. The client reports its own checkout, so this
// prevents mistakes and isn't access control.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_text::INVALID;

use crate::budget::Budget;
use crate::short::pair;
use crate::variables::Expander;

/// The content of one or more files.
#[derive(Debug, Default)]
pub(crate) struct VariableFile {
    /// A variable without `=` gets its value from the shell, and is left out if that has none.
    pub variables: BTreeMap<String, String>,
    /// Variables that are used in values, but not set.
    pub unset: BTreeSet<String>,
    /// See [`Expander::fallbacks`].
    pub fallbacks: BTreeMap<String, String>,
    /// The size of the last value, until the budget has it.
    uncounted_bytes: usize,
    /// Whether text after a closing quote is an error, rather than ignored.
    is_strict: bool,
}

/// How the values in a file are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VariableFormat {
    /// With quotes, variables and comments.
    Usual,
    /// Each is the rest of its line.
    Raw,
}

impl VariableFile {
    /// An empty file that rejects text after a closing quote, unless it is a comment.
    pub(crate) fn strict() -> Self {
        Self { is_strict: true, ..Self::default() }
    }

    /// Adds the variables of a file, which can use those of earlier files. `find` knows the
    /// variables of the shell.
    ///
    /// # Errors
    /// The number of a malformed line, and why it is.
    pub(crate) fn parse(
        &mut self,
        text: &str,
        format: VariableFormat,
        find: &dyn Fn(&str) -> Option<String>,
        budget: &Budget,
    ) -> Result<(), (usize, String)> {
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let after = match format {
                _ if rest.starts_with('#') => Ok(after_line(rest)),
                VariableFormat::Usual => statement(rest, find, self),
                VariableFormat::Raw => raw_statement(rest, find, self),
            };
            let line = || text[..text.len() - rest.len()].matches('\n').count() + 1;
            let spent = budget.spend(std::mem::take(&mut self.uncounted_bytes));
            rest = spent.and(after).map_err(|why| (line(), why))?.trim_start();
        }
        Ok(())
    }

    /// Sets a variable, if it has a value. Comments can be in any encoding, but values cannot.
    fn set(&mut self, name: &str, value: Option<String>) -> Result<(), String> {
        if value.as_ref().is_some_and(|value| value.contains(INVALID)) {
            return Err(format!("the value of {name} is not valid UTF-8; save the file as UTF-8"));
        }
        self.uncounted_bytes = value.as_ref().map_or(0, String::len);
        self.variables.extend(value.map(|value| (name.to_owned(), value)));
        Ok(())
    }
}

/// Reads a line `NAME=VALUE` or `NAME`, and returns the text after it.
fn raw_statement<'t>(
    text: &'t str,
    find: &dyn Fn(&str) -> Option<String>,
    file: &mut VariableFile,
) -> Result<&'t str, String> {
    let (name, value) = pair(text.lines().next().unwrap_or_default());
    if name.is_empty() || name.contains([' ', '\t', INVALID]) {
        return Err(format!("{name:?} is not a valid environment variable name"));
    }
    file.set(name, value.map(str::to_owned).or_else(|| find(name)))?;
    Ok(after_line(text))
}

/// Reads one variable, and returns the text after it.
fn statement<'t>(
    text: &'t str,
    find: &dyn Fn(&str) -> Option<String>,
    file: &mut VariableFile,
) -> Result<&'t str, String> {
    let text = match text.strip_prefix("export") {
        Some(rest) if rest.starts_with([' ', '\t']) => rest.trim_start_matches([' ', '\t']),
        _ => text,
    };
    let end = text.find(['=', ':', '\n', '#']).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let name = name.trim();
    let is_allowed = |c: char| c.is_alphanumeric() || "_.-[]".contains(c);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err(format!("{name:?} is not a valid environment variable name"));
    }
    let Some(rest) = rest.strip_prefix(['=', ':']) else {
        file.set(name, find(name))?;
        return Ok(after_line(rest));
    };
    let (value, rest) = value(rest.trim_start_matches([' ', '\t']), file.is_strict)?;
    let value = match value {
        FileValue::Literal(text) => text,
        FileValue::WithVariables(text) => {
            // The shell's variables take precedence over those of earlier lines.
            let earlier = &file.variables;
            let known = |name: &str| find(name).or_else(|| earlier.get(name).cloned());
            let mut expander = Expander::new(&known);
            expander.fallbacks = &file.fallbacks;
            let text = expander.expand(&text)?;
            file.unset.append(&mut expander.unset);
            text
        }
    };
    file.set(name, Some(value))?;
    Ok(rest)
}

/// A value as it is in the file.
enum FileValue {
    Literal(String),
    WithVariables(String),
}

/// Reads a value, and returns the text after its line.
fn value(text: &str, is_strict: bool) -> Result<(FileValue, &str), String> {
    let Some(quote) = text.chars().next().filter(|quote| ['"', '\''].contains(quote)) else {
        let (line, _) = text.split_once('\n').unwrap_or((text, ""));
        let value = line.split_once(" #").map_or(line, |(value, _)| value).trim();
        return Ok((FileValue::WithVariables(value.to_owned()), after_line(text)));
    };
    let mut value = String::new();
    let mut characters = text.char_indices().skip(1);
    while let Some((at, character)) = characters.next() {
        match character {
            _ if character == quote => {
                let rest = &text[at + 1..];
                let trailing = rest.lines().next().unwrap_or_default().trim();
                if is_strict && !trailing.is_empty() && !trailing.starts_with('#') {
                    return Err(format!(
                        "there is text after the closing {quote}; write \\{quote} for a quote \
                         inside the value, or import a JSON object instead"
                    ));
                }
                return Ok((quoted(value, quote), after_line(rest)));
            }
            '\\' if quote == '\'' => match characters.next() {
                Some((_, '\'')) => value.push('\''),
                Some((_, other)) => value.extend(['\\', other]),
                None => break,
            },
            '\\' => match characters.next() {
                Some((_, 'n')) => value.push('\n'),
                Some((_, 'r')) => value.push('\r'),
                Some((_, 't')) => value.push('\t'),
                Some((_, 'a')) => value.push('\x07'),
                Some((_, 'b')) => value.push('\x08'),
                Some((_, 'f')) => value.push('\x0c'),
                Some((_, 'v')) => value.push('\x0b'),
                Some((at, '0')) => match octal(&text[at + 1..]) {
                    Some(character) => {
                        value.push(character);
                        characters.nth(2);
                    }
                    None => value.push_str("\\0"),
                },
                // It is expanded later.
                Some((_, '$')) => value.push_str("$$"),
                Some((_, escaped)) if ['"', '\\'].contains(&escaped) => value.push(escaped),
                Some((_, other)) => value.extend(['\\', other]),
                None => break,
            },
            other => value.push(other),
        }
    }
    Err(format!("a value has no closing {quote}"))
}

/// The character of the three octal digits with which a text begins.
fn octal(text: &str) -> Option<char> {
    let digits = text.get(..3).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    u8::from_str_radix(digits, 8).ok().map(char::from)
}

fn quoted(value: String, quote: char) -> FileValue {
    if quote == '"' { FileValue::WithVariables(value) } else { FileValue::Literal(value) }
}

/// The text after the end of its first line.
fn after_line(text: &str) -> &str {
    text.split_once('\n').map_or("", |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(name: &str) -> Option<String> {
        (name == "SHELL_HAS").then(|| "s".to_owned())
    }

    fn parse(text: &str, format: VariableFormat) -> Result<VariableFile, String> {
        let mut file = VariableFile::default();
        file.parse(text, format, &find, &Budget::default())
            .map_err(|(line, why)| format!("line {line}: {why}"))?;
        Ok(file)
    }

    #[test]
    fn raw_values_are_the_rest_of_their_line() {
        let text = "# a comment\n  A=\"x\" $y # z \nNO\nSHELL_HAS\nZ=";
        let values = parse(text, VariableFormat::Raw).unwrap().variables.into_values();
        assert_eq!(values.collect::<Vec<_>>(), ["\"x\" $y # z ", "s", ""]);
    }

    #[test]
    fn values_are_read_as_in_compose() {
        let text = r#"
# a comment
A=1
export B = two words   # a comment
C="a\n$A" # more
D='$A "x"'
E=a#b
F=
SHELL_HAS
G
H: yaml
I="two
lines"
J=${A}-${SHELL_HAS}
K="\$A \d"
L='it\'s \n'
M=$2y$05$7x$
N="\a\0101\0"
A=2"#;
        let expected = [
            ("A", "2"),
            ("B", "two words"),
            ("C", "a\n1"),
            ("D", "$A \"x\""),
            ("E", "a#b"),
            ("F", ""),
            ("H", "yaml"),
            ("I", "two\nlines"),
            ("J", "1-s"),
            ("K", "$A \\d"),
            ("L", "it's \\n"),
            ("M", "$2y$05$7x$"),
            ("N", "\x07A\\0"),
            ("SHELL_HAS", "s"),
        ];
        let file = parse(text, VariableFormat::Usual).unwrap();
        let variables = file.variables.iter();
        let variables: Vec<_> =
            variables.map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(variables, expected);
        assert!(file.unset.is_empty());
    }

    #[test]
    fn dollar_signs_in_passwords_are_noticed() {
        let file = parse("A=pa$word\nB='pa$word'\nC=pa$$word", VariableFormat::Usual).unwrap();
        let values: Vec<_> = file.variables.into_values().collect();
        assert_eq!(values, ["pa", "pa$word", "pa$word"]);
        assert_eq!(file.unset.into_iter().collect::<Vec<_>>(), ["word"]);
    }

    #[test]
    fn malformed_lines_are_named() {
        for (text, message) in [
            ("A=1\nnot a name=2", "line 2: \"not a name\""),
            ("=1", "line 1"),
            ("A=1\n\nB=\"x", "no closing \""),
            ("# \0\nA=1 # \0\nB=\0", "line 3: the value of B is not valid UTF-8"),
        ] {
            let error = parse(text, VariableFormat::Usual).unwrap_err();
            assert!(error.contains(message), "{error}");
        }
    }
}
