//! Splits a Dockerfile into statements: joins continued lines, drops comments, and reads the
//! directives and heredocs.

use std::iter::Zip;
use std::ops::RangeFrom;
use std::str::SplitInclusive;

use crate::words::{json_list, quoted_words, split_first, unquote, word_length};

/// The size of the largest Dockerfile.
pub const DOCKERFILE_BYTES_MAX: usize = 1 << 20;
const STATEMENTS_MAX: usize = 5_000;
const KEYWORDS: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// What is wrong in a Dockerfile, or not served.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct DockerfileError {
    /// The first line of the statement, from 1.
    pub line: usize,
    pub message: String,
}

/// The statements of a Dockerfile.
#[derive(Clone, Debug)]
pub struct Dockerfile {
    pub(crate) statements: Vec<Statement>,
    /// The character that continues lines and escapes others.
    pub(crate) escape: char,
}

/// An instruction with its arguments, whose variables are not expanded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    pub line: usize,
    /// In upper case.
    pub keyword: String,
    /// The options, without their two dashes.
    pub flags: Vec<String>,
    /// What follows the options.
    pub arguments: String,
    pub heredocs: Vec<Heredoc>,
    /// The statement as it was written, in one line.
    pub text: String,
}

/// The lines between `<<NAME` and `NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Heredoc {
    /// The word that begins it, such as `<<-"EOF"`.
    pub marker: String,
    pub name: String,
    pub content: String,
    /// Whether variables are expanded: the name has no quotes.
    pub expands: bool,
    pub strips_tabs: bool,
}

type Lines<'t> = Zip<RangeFrom<usize>, SplitInclusive<'t, char>>;

impl Dockerfile {
    /// Parses a Dockerfile.
    ///
    /// # Errors
    /// For an unknown instruction, another frontend, or a heredoc without an end.
    pub fn parse(text: &str) -> Result<Self, DockerfileError> {
        let text = pontoon_text::without_byte_order_mark(text);
        let error = |line, message: &str| DockerfileError { line, message: message.to_owned() };
        if text.len() > DOCKERFILE_BYTES_MAX {
            return Err(error(1, "the Dockerfile is larger than 1 MiB"));
        }
        if text.contains('\0') {
            return Err(error(1, "the Dockerfile has NUL bytes; save it as UTF-8, not UTF-16"));
        }

        let escape = read_directives(text)?;
        let mut lines: Lines<'_> = (1..).zip(text.split_inclusive('\n'));
        let mut statements = Vec::new();
        while let Some((line, joined)) = next_statement(&mut lines, escape) {
            if statements.len() == STATEMENTS_MAX {
                return Err(error(line, "the Dockerfile has more than 5,000 instructions"));
            }
            let statement = Statement::parse(line, &joined, escape, &mut lines);
            statements.push(statement.map_err(|message| DockerfileError { line, message })?);
        }
        Ok(Self { statements, escape })
    }
}

/// Whether an image is a version of Docker's own frontend, whose language this crate has.
#[must_use]
pub fn is_own_frontend(image: &str) -> bool {
    let name = image.split('@').next().unwrap_or(image);
    let mut parts = name.rsplit('/');
    let last = parts.next().and_then(|last| last.split(':').next());
    matches!((parts.next(), last), (Some("docker"), Some("dockerfile" | "dockerfile-upstream")))
}

/// Reads the comments of the form `# NAME=VALUE` at the top, and returns the escape character.
fn read_directives(text: &str) -> Result<char, DockerfileError> {
    let mut escape = '\\';
    for (line, content) in (1..).zip(text.lines()) {
        let directive = content.trim_start().strip_prefix('#').and_then(|c| c.split_once('='));
        let Some((name, value)) = directive else { break };

        let error = |message| Err(DockerfileError { line, message });
        match (name.trim().to_ascii_lowercase().as_str(), value.trim()) {
            ("escape", "\\") => escape = '\\',
            ("escape", "`") => escape = '`',
            ("escape", other) => return error(format!("escape must be \\ or `, not {other:?}")),
            ("syntax", image) if is_own_frontend(split_first(image).0) => {}
            ("syntax", image) => {
                return error(format!(
                    "the frontend {image} is not supported; `docker buildx create` makes a builder \
                     that runs it"
                ));
            }
            // It configures a linter, whose findings change no image.
            ("check", _) => {}
            _ => break,
        }
    }
    Ok(escape)
}

/// The next statement with its continued lines, and the number of its first line.
fn next_statement(lines: &mut Lines<'_>, escape: char) -> Option<(usize, String)> {
    let mut found: Option<(usize, String)> = None;
    for (number, line) in lines {
        let line = line.trim_end_matches(['\r', '\n']);
        if line.trim_start().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }

        let (_, joined) = found.get_or_insert((number, String::new()));
        match line.trim_end_matches([' ', '\t']).strip_suffix(escape) {
            Some(continued) if !continued.ends_with(escape) => joined.push_str(continued),
            _ => {
                joined.push_str(line);
                break;
            }
        }
    }
    found.filter(|(_, joined)| !joined.trim().is_empty())
}

impl Statement {
    fn parse(line: usize, text: &str, escape: char, lines: &mut Lines<'_>) -> Result<Self, String> {
        let (keyword, mut rest) = split_first(text);
        let keyword = keyword.to_ascii_uppercase();
        if !KEYWORDS.contains(&keyword.as_str()) {
            let shown: String = split_first(text).0.chars().take(40).collect();
            return Err(format!("unknown instruction: {shown}"));
        }

        let mut flags = Vec::new();
        while let Some(flag) = rest.strip_prefix("--") {
            let (flag, after) = flag.split_at(word_length(flag, escape));
            rest = after.trim_start();
            if flag.is_empty() {
                break;
            }
            flags.push(unquote(flag, escape));
        }
        if rest.is_empty() {
            return Err(format!("{keyword} requires an argument"));
        }

        let inner = if keyword == "ONBUILD" { split_first(rest).0 } else { &keyword };
        let has_heredocs = ["ADD", "COPY", "RUN"].iter().any(|k| k.eq_ignore_ascii_case(inner));
        let mut heredocs = Vec::new();
        if has_heredocs && json_list(rest)?.is_none() {
            heredocs = find_heredocs(rest);
            heredocs.iter_mut().try_for_each(|heredoc| heredoc.read(lines))?;
        }

        let (arguments, text) = (rest.to_owned(), text.trim().to_owned());
        Ok(Self { line, keyword, flags, arguments, heredocs, text })
    }

    /// The arguments, and below them the heredocs as a shell reads them.
    pub(crate) fn with_heredocs(&self) -> String {
        let mut text = self.arguments.clone();
        for Heredoc { name, content, .. } in &self.heredocs {
            text.extend(["\n", content, name]);
        }
        text
    }

    /// Fails if the statement has an option.
    pub(crate) fn refuse_flags(&self) -> Result<(), String> {
        let flag = self.flags.first();
        flag.map_or(Ok(()), |flag| Err(format!("{} has no option --{flag}", self.keyword)))
    }
}

/// The heredocs that a line begins, still without their content.
fn find_heredocs(arguments: &str) -> Vec<Heredoc> {
    let mut words = quoted_words(arguments, '\\').into_iter();
    let mut heredocs = Vec::new();
    while let Some(word) = words.next() {
        let after_descriptor = word.trim_start_matches(|c: char| c.is_ascii_digit());
        let Some(rest) = after_descriptor.strip_prefix("<<") else { continue };

        let (marker, name) = match rest {
            "" => {
                let name = words.next().unwrap_or_default();
                (format!("{word} {name}"), name)
            }
            _ => (word.to_owned(), rest.strip_prefix('-').unwrap_or(rest)),
        };
        if !name.is_empty() && !name.contains('<') {
            heredocs.push(Heredoc {
                marker,
                name: unquote(name, '\\'),
                content: String::new(),
                expands: !name.contains(['"', '\'']),
                strips_tabs: rest.starts_with('-'),
            });
        }
    }
    heredocs
}

impl Heredoc {
    fn read(&mut self, lines: &mut Lines<'_>) -> Result<(), String> {
        for (_, line) in lines {
            let plain = if self.strips_tabs { line.trim_start_matches('\t') } else { line };
            if plain.trim_end_matches(['\r', '\n']) == self.name {
                return Ok(());
            }
            self.content.push_str(line);
        }
        Err(format!("the heredoc has no end; add a line with only {}", self.name))
    }

    /// The content, without leading tabs after `<<-`.
    pub(crate) fn text(&self) -> String {
        let lines = self.content.split_inclusive('\n');
        lines
            .map(|line| if self.strips_tabs { line.trim_start_matches('\t') } else { line })
            .collect()
    }
}
